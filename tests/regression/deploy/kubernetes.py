"""Kubernetes' real control plane with CoreDNS, and for `helm.py` a stand-in for the kubelets of several hosts and zones.

There is no kube-proxy, load balancer or network plugin, so the addresses of Services and NetworkPolicies have no effect.
"""

import base64
import json
import os
import re
import secrets

from common import Network, Process, check, http_get, program, run, temp_dir, wait_for

CONTROLLERS = "statefulset,serviceaccount,endpointslice,persistentvolume-binder,disruption,garbagecollector,pvc-protection,root-ca-cert-publisher"
# Six hosts in three zones, so that spreading over hosts alone does not spread over zones.
ZONES = "aabbcc"
# The exit code of chronik-server.
BAD_CONFIGURATION = 2


class ControlPlane:
    def __init__(self):
        self.network = Network()
        self._host = self.network.gateway
        self._dir = temp_dir()
        self._token = secrets.token_hex()
        self._url = f"https://{self._host.address}:6443"
        self.kubeconfig = self._dir / "kubeconfig"
        self._start_control_plane()
        self._start_dns()

    def _start_control_plane(self):
        def start(name, *flags):
            return Process(name, program(name, "kubernetes-server"), *flags, host=self._host)

        key, tokens = self._dir / "service-accounts.key", self._dir / "tokens.csv"
        run(program("openssl"), "genrsa", "-out", key, "2048")
        tokens.write_text(f"{self._token},admin,admin,system:masters\n")
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": self._url, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        Process("etcd", program("etcd", "etcd"), "--data-dir", self._dir / "etcd", "--unsafe-no-fsync", host=self._host)
        server = start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={self._host.address}",
            f"--cert-dir={self._dir}",
            f"--token-auth-file={tokens}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--allow-privileged",
            "--kubelet-preferred-address-types=InternalIP",
            # It needs a controller that does not run here.
            "--disable-admission-plugins=TaintNodesByCondition",
            # The default from 1.35 on.
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        server.wait_http(f"{self._url}/readyz", *self._curl_options())
        client = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        start("kube-controller-manager", *client, f"--controllers={CONTROLLERS}", f"--flex-volume-plugin-dir={temp_dir()}")
        start("kube-scheduler", *client)

    def _start_dns(self):
        corefile = self._dir / "Corefile"
        corefile.write_text(f". {{\nready\ncache\nkubernetes cluster.local {{\nkubeconfig {self.kubeconfig} test\n}}\n}}\n")
        dns = Process("coredns", program("coredns", "coredns"), "-conf", corefile, host=self._host)
        dns.wait_http("http://127.0.0.1:8181/ready")
        search = "search svc.cluster.local cluster.local\noptions ndots:5\n"
        self.network.resolv_conf.write_text(f"nameserver {self._host.address}\n{search}")

    def _curl_options(self):
        return ["--insecure", "--header", f"Authorization: Bearer {self._token}"]

    def client(self):
        """The keyword arguments of `run` for kubectl and helm."""
        return {"host": self._host, "env": {"KUBECONFIG": self.kubeconfig, "HOME": self._dir}}

    def kubectl(self, *words, input=""):
        return run(program("kubectl", "kubernetes-client"), *words, input=input, **self.client())

    def request(self, path, method="GET", body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        curl = [program("curl"), "--silent", "--fail-with-body", "--noproxy", "*", *self._curl_options()]
        data = ["--header", f"Content-Type: {kind}", "--data", json.dumps(body)] if body else []
        return json.loads(run(*curl, "--request", method, *data, self._url + path, host=self._host))

    def create(self, version, kind, metadata, **fields):
        self.kubectl("create", "-f", "-", input=json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata} | fields))


class Kubernetes(ControlPlane):
    """A cluster in which this script does the work of the kubelets."""

    def __init__(self, programs):
        super().__init__()
        self.pods = {}
        self._programs = programs
        for number, zone in enumerate(ZONES):
            labels = {"kubernetes.io/hostname": f"host-{number}", "topology.kubernetes.io/zone": zone}
            status = {"allocatable": {"cpu": "64", "memory": "256Gi", "pods": "100"}}
            self.create("v1", "Node", {"name": f"host-{number}", "labels": labels}, status=status)

    def provision(self, claim):
        """The directory of a claim's volume, which is created at first like an empty ext4 file system."""
        name = claim["metadata"]["uid"]
        directory = self._dir / name
        if not directory.exists():
            (directory / "lost+found").mkdir(parents=True, mode=0o700)
            spec = {
                "capacity": claim["spec"]["resources"]["requests"],
                "accessModes": claim["spec"]["accessModes"],
                "claimRef": {key: claim["metadata"][key] for key in ["namespace", "name", "uid"]},
                "hostPath": {"path": str(directory)},
            }
            self.request("/api/v1/persistentvolumes", "POST", {"metadata": {"name": name}, "spec": spec})
        return directory

    def run_pods_until(self, what, namespace, condition):
        """Does the work of the volume provisioner and the kubelet until `condition()` holds."""

        def sync():
            for claim in self.request(f"/api/v1/namespaces/{namespace}/persistentvolumeclaims")["items"]:
                self.provision(claim)
            for manifest in self.request(f"/api/v1/namespaces/{namespace}/pods")["items"]:
                self._sync_pod(manifest)
            return condition()

        return wait_for(what, sync, timeout=300)

    def _sync_pod(self, manifest):
        metadata = manifest["metadata"]
        name = metadata["name"]
        path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{name}"
        if "deletionTimestamp" in metadata:
            self.pods.pop(name).stop()
            self.request(path, "DELETE", {"gracePeriodSeconds": 0})
        elif "nodeName" in manifest["spec"]:
            if name not in self.pods:
                self.pods[name] = Pod(self, manifest, self._programs)
            pod = self.pods[name]
            ready = {"type": "Ready", "status": str(not pod.has_bad_configuration() and pod.probe("readinessProbe"))}
            if not any(ready.items() <= old.items() for old in manifest["status"]["conditions"]):
                ready["lastTransitionTime"] = run("date", "--utc", "+%FT%TZ").strip()
                status = {"phase": "Running", "podIP": pod.host.address, "conditions": [ready]}
                self.request(f"{path}/status", "PATCH", {"status": status})


class Pod:
    """The container of a pod, with a new IP address, the pod's user, and no writable path but its volumes."""

    def __init__(self, kubernetes, manifest, programs):
        self.manifest = manifest
        self.container = manifest["spec"]["containers"][0]
        self.host = kubernetes.network.host(manifest["spec"]["hostname"], listed=False)
        self._kubernetes = kubernetes
        self._user = manifest["spec"]["securityContext"]
        self._root = temp_dir()
        self._root.chmod(0o755)
        for path in filter(os.path.exists, ["/usr", "/lib", "/lib64", "/proc", "/dev", "/etc/resolv.conf"]):
            self._mount(path, path, read_only=True)
        self._mount(programs, "/programs", read_only=True)
        volumes = {volume["name"]: volume for volume in manifest["spec"]["volumes"]}
        for mount in self.container["volumeMounts"]:
            self._mount(self._prepare(volumes[mount["name"]]), mount["mountPath"], mount.get("readOnly", False))
        self.env = {"PATH": "/programs"}
        for variable in self.container["env"]:
            field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            self.env[variable["name"]] = self._field(field) if field else self._expand(variable["value"])
        command = self._command("chronik-server", *map(self._expand, self.container["args"]))
        self.process = Process(manifest["metadata"]["name"], *command, host=self.host)

    def _mount(self, source, path, read_only):
        target = self._root / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        (target.mkdir if os.path.isdir(source) else target.touch)()
        self.host.mount(source, target, read_only)

    def _prepare(self, volume):
        namespace = f"/api/v1/namespaces/{self.manifest['metadata']['namespace']}"
        if claim := volume.get("persistentVolumeClaim"):
            claim = self._kubernetes.request(f"{namespace}/persistentvolumeclaims/{claim['claimName']}")
            directory = self._kubernetes.provision(claim)
        else:
            directory = temp_dir()
        os.chown(directory, 0, self._user["fsGroup"])
        directory.chmod(0o2775)
        if secret := volume.get("secret"):
            for key, value in self._kubernetes.request(f"{namespace}/secrets/{secret['secretName']}")["data"].items():
                (directory / key).write_bytes(base64.b64decode(value))
                (directory / key).chmod(secret["defaultMode"])
        return directory

    def _field(self, path):
        if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", path):
            return self.manifest["metadata"]["labels"].get(label[1], "")
        return {"metadata.name": self.manifest["metadata"]["name"], "status.hostIP": self.host.address}[path]

    def _expand(self, text):
        return re.sub(r"\$\((\w+)\)", lambda match: self.env.get(match[1], match[0]), text)

    def _command(self, *words):
        user = [f"--reuid={self._user['runAsUser']}", f"--regid={self._user['runAsGroup']}"]
        restrict = [program("setpriv"), *user, f"--groups={self._user['fsGroup']}", "--no-new-privs"]
        env = [program("env"), "-i", *(f"{name}={value}" for name, value in self.env.items())]
        return [program("chroot"), self._root, *restrict, *env, *words]

    def exec(self, *words):
        """Like `kubectl exec`."""
        return run(*self._command(*words), host=self.host)

    def probe(self, kind):
        """Like the kubelet, it connects to the pod's address and does not verify the certificate."""
        get = self.container[kind]["httpGet"]
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"])
        url = f"{get['scheme'].lower()}://{self.host.address}:{port}{get['path']}"
        return http_get(url, "--insecure", host=self._kubernetes.network.gateway) is not None

    def has_bad_configuration(self):
        """Any other exit fails the check."""
        if self.process.popen.poll() == BAD_CONFIGURATION:
            return True
        self.process.check_running()
        return False

    def stop(self):
        if not self.has_bad_configuration():
            check(self.probe("livenessProbe"), f"{self.process.name} failed its liveness probe")
            self.process.stop()
        self.host.ip("link del eth0")
