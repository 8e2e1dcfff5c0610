"""A Kubernetes cluster with one real host: the kubelet, containerd, crun and the CNI bridge, in private namespaces.

It creates no cgroup and changes no kernel setting of this machine. The price is that resource limits are not enforced.
"""

import json
import shutil

import common
from common import Network, program, run, temp_dir, wait_for
from kubernetes import ControlPlane

# For things that hang: on a busy machine, the kubelet takes minutes to replace three pods.
TIMEOUT = 600
BUSYBOX = "docker.io/library/busybox:stable"
# The shell is pid 1 of its namespace, so every container and mount ends with it.
BOOT = r"""
set -e
# unshare has made all mounts private, so this shares them with the containers and not with the machine.
mount --make-rshared /
for dir in /run /var/lib /var/log /opt; do mount -t tmpfs tmpfs $dir; done

# The sysfs of this network, with read-only cgroups. crun refuses a mix of both versions.
hierarchies=$(awk '$3 == "cgroup" { print $2 }' /proc/mounts)
mount --mkdir --rbind /sys/fs/cgroup /run/sys/fs/cgroup
mount --make-rprivate /run/sys/fs/cgroup
mount -t sysfs -o ro sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
for dir in ${hierarchies:-/sys/fs/cgroup}; do mount --mkdir --bind --read-only /run$dir $dir; done
umount --recursive /run/sys/fs/cgroup

# The kubelet would set these for the whole machine. It gets files that already hold what it wants.
for dir in vm kernel fs; do mount --bind --read-only /proc/sys/$dir /proc/sys/$dir; done
for pair in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp --tmpdir=/run)
    echo ${pair#*=} > $file
    if [ -e /proc/sys/${pair%=*} ]; then mount --bind $file /proc/sys/${pair%=*}; fi
done

containerd --config containerd.toml --log-level warn &
until ctr version > /dev/null; do kill -0 $!; sleep 1; done
for image in *.tar; do ctr --namespace k8s.io images import $image; done
"$@" &
wait -n
"""
CONTAINERD = """version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{busybox}"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "{debian}/usr/lib/cni", conf_dir = "{files}" }}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{ BinaryName = "{files}/crun" }}
"""
KUBELET = f"""apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {{ anonymous: {{ enabled: true }}, webhook: {{ enabled: false }} }}
authorization: {{ mode: AlwaysAllow }}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupsPerQOS: false
enforceNodeAllocatable: []
failCgroupV1: false
failSwapOn: false
oomScoreAdj: 0
volumePluginDir: /run/volume-plugins
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
evictionHard: {{ memory.available: 0%, nodefs.available: 0%, imagefs.available: 0% }}
imageGCHighThresholdPercent: 100
resolvConf: ""
clusterDNS: [{Network.PREFIX}.1]
clusterDomain: cluster.local
"""
POD_ADDRESSES = {"type": "host-local", "subnet": f"{Network.PREFIX}.0/24", "rangeStart": f"{Network.PREFIX}.50"}
CNI = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "br0", "ipam": POD_ADDRESSES}]}


def write_busybox_image(busybox, file):
    """Debian's busybox as an image. It sleeps by default, and so also serves as the pods' pause container."""
    work = temp_dir()
    (work / "bin").mkdir()
    shutil.copy(busybox, work / "bin")
    run(work / "bin/busybox", "--install", work / "bin")
    run("tar", "-cf", "layer.tar", "bin", cwd=work)

    config = {
        "architecture": run("dpkg", "--print-architecture").strip(),
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "infinity"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{run('sha256sum', work / 'layer.tar').split()[0]}"]},
    }
    (work / "config.json").write_text(json.dumps(config))
    (work / "manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": [BUSYBOX], "Layers": ["layer.tar"]}]))
    run("tar", "-cf", file, "manifest.json", "config.json", "layer.tar", cwd=work)


class KubeletCluster(ControlPlane):
    """Its host has the `images`, which are archives, and a number of unclaimed `volumes`, each with a small ext4."""

    def __init__(self, images, volumes):
        super().__init__()
        host = self.network.gateway
        for number in range(volumes):
            self._create_volume(f"volume-{number}")

        files = temp_dir()
        debian = common.unpack_debian("containerd", "crun", "libyajl2", "containernetworking-plugins", "busybox-static")
        libraries = next(debian.glob("usr/lib/*/libyajl.so.2")).parent
        crun = ["env", f"LD_LIBRARY_PATH={libraries}", debian / "usr/bin/crun", "--cgroup-manager=disabled"]
        common.write_script(files / "crun", crun)
        (files / "containerd.toml").write_text(CONTAINERD.format(busybox=BUSYBOX, debian=debian, files=files))
        (files / "pods.conflist").write_text(json.dumps(CNI))
        (files / "kubelet.yaml").write_text(KUBELET)
        write_busybox_image(next(debian.glob("**/bin/busybox")), files / "busybox.tar")
        for image in images:
            (files / image.name).symlink_to(image)

        isolate = ["setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"]
        kubelet = [program("kubelet", "kubernetes-node"), "--config=kubelet.yaml", f"--kubeconfig={self.kubeconfig}"]
        environment = ["env", "-i", f"--chdir={files}", f"PATH={debian}/usr/bin:{common.SYSTEM_PATH}"]
        boot = ["bash", "-c", BOOT, "boot", *kubelet, f"--node-ip={host.address}"]
        process = common.Process("the kubelet", *isolate, *environment, *boot, host=host)

        def is_ready():
            process.check_running()
            return any(has_condition(node, "Ready") for node in self.request("/api/v1/nodes")["items"])

        wait_for("the kubelet to be ready", is_ready, TIMEOUT, interval=1)

    def _create_volume(self, name):
        directory = temp_dir()
        self.network.gateway.mount_disk(directory, "1G")
        any_host = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        spec = {
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            # The kubelet applies fsGroup to a local volume, but not to a hostPath.
            "local": {"path": str(directory)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_host]}},
        }
        self.request("/api/v1/persistentvolumes", "POST", {"metadata": {"name": name}, "spec": spec})


def has_condition(resource, name):
    return any(condition["type"] == name and condition["status"] == "True" for condition in resource["status"].get("conditions", []))
