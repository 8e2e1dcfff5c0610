"""Runs three containers of the image with podman: no capabilities, a read-only root and the default seccomp profile."""

import gzip
import json
from pathlib import Path

import common
from common import check, run, step
from machine import find_one

NODES = ["chronik-1", "chronik-2", "chronik-3"]
BOOTSTRAP = ",".join(f"{node}:9092" for node in NODES)
MAX_COMPRESSED_MB = 60


class Podman:
    """Keeps all its state in a temporary directory and in the mount namespace of `host`."""

    def __init__(self, host):
        self.host = host
        for directory in ("/run", "/dev/shm", "/var/lib"):
            run("mount", "-t", "tmpfs", "tmpfs", directory, host=host)
        # crun refuses a machine that has both versions of cgroups.
        if Path("/sys/fs/cgroup/unified").is_mount():
            run("umount", "/sys/fs/cgroup/unified", host=host)
        options = ["--storage-driver=vfs", "--runtime=crun", "--cgroup-manager=cgroupfs", "--events-backend=none"]
        self.command = [common.program("podman"), "--root", common.temp_dir(), *options]
        common.cleanup.callback(self.attempt, "rm", "--all", "--force", "--time=0")

    def attempt(self, *arguments):
        return common.attempt(*self.command, *arguments, host=self.host)

    def run(self, *arguments):
        return run(*self.command, *arguments, host=self.host).strip()

    def inspect(self, name, field):
        return self.run("inspect", f"--format={{{{.{field}}}}}", name)


def write_profile_without_pidfd_getfd():
    """podman's profile allows this call, but those of Docker and containerd do not."""
    profile = json.loads(Path("/usr/share/containers/seccomp.json").read_text())
    for rule in profile["syscalls"]:
        rule["names"] = [name for name in rule["names"] if name != "pidfd_getfd"]
    path = common.temp_dir() / "seccomp.json"
    path.write_text(json.dumps(profile))
    return path


def start_node(podman, network, image, number, *options):
    name = NODES[number - 1]
    environment = {
        "NODE_ID": number,
        "CLUSTER_PEERS": ",".join(f"{id}@{node}:9192" for id, node in enumerate(NODES, 1)),
        "CLUSTER_BOOTSTRAP": "all",
        "KAFKA_LISTEN": "0.0.0.0:9092",
        "KAFKA_ADVERTISED": f"{name}:9092",
        "PEER_LISTEN": "0.0.0.0:9192",
        "ADMIN_LISTEN": "0.0.0.0:9292",
        "SECURITY_INSECURE": "true",
        "WAL_SEGMENT_SIZE": "8MiB",
    }
    podman.run(
        *("run", "--detach", "--pull=never", f"--name={name}", f"--volume={name}:/var/lib/chronik", *options),
        *("--cap-drop=all", "--read-only", "--read-only-tmpfs=false", "--security-opt=no-new-privileges"),
        *(f"--network=ns:/proc/{network.host(name).pid}/ns/net", "--no-hosts", f"--volume={network.hosts_file}:/etc/hosts:ro"),
        # These make podman work without systemd, and where the limits cannot be raised.
        *("--cgroups=disabled", "--log-driver=k8s-file", "--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096"),
        *(f"--env=CHRONIK_{key}={value}" for key, value in environment.items()),
        image,
    )


def body(args):
    archive = find_one(args.dist, "*-image.tar")
    compressed = len(gzip.compress(archive.read_bytes(), 6)) / 1e6
    step(f"the image has {archive.stat().st_size / 1e6:.0f} MB, and {compressed:.0f} MB compressed as in a registry")
    check(compressed < MAX_COMPRESSED_MB, f"the image exceeds {MAX_COMPRESSED_MB} MB")
    network = common.Network()
    client = network.host("client")
    podman = Podman(network.gateway)
    podman.run("load", "--input", archive)
    image = f"chronik:{run(args.bin / 'chronik-server', '--version').split()[1]}"

    def chronikctl(*arguments):
        return podman.run("exec", NODES[1], "chronikctl", "--admin=127.0.0.1:9292", *arguments)

    def wait_healthy():
        for node in NODES:
            common.wait_for(f"/readyz of {node}", lambda: common.http_get(f"http://{node}:9292/readyz", host=client) is not None)
            podman.run("healthcheck", "run", node)
        chronikctl("wait", "healthy", "--within=100s")

    def print_logs(failure, *_):
        for node in NODES if failure else []:
            done = podman.attempt("logs", "--tail=15", node)
            print(f"--- end of the log of {node}\n{done.stdout}{done.stderr}")

    step("three containers form a cluster and pass the health check")
    common.cleanup.push(print_logs)
    start_node(podman, network, image, 1, f"--security-opt=seccomp={write_profile_without_pidfd_getfd()}")
    start_node(podman, network, image, 2)
    start_node(podman, network, image, 3)
    wait_healthy()
    for node in NODES:
        status = Path(f"/proc/{podman.inspect(node, 'State.Pid')}/status").read_text().splitlines()
        check({"Seccomp:\t2", "CapBnd:\t" + "0" * 16, "Uid:" + "\t10001" * 4} <= set(status), f"{node} is not confined: {status}")

    step("all four programs run in a container")
    for program in ("chronik-server", "chronikctl", "chronik-bench", "chronik-chaos"):
        check(podman.run("exec", NODES[1], program, "--version") == run(args.bin / program, "--version").strip(), program)
    for topic in ("orders", "degraded", "frozen"):
        chronikctl("topic", "create", topic, "--partitions=6", "--yes")

    step("kcat writes while a container is killed and started again")
    producer = common.Producer(BOOTSTRAP, "orders", client)
    podman.run("kill", NODES[2])
    records = common.round_trip(BOOTSTRAP, "degraded", client)
    podman.run("wait", NODES[2])
    podman.run("start", NODES[2])
    wait_healthy()

    step("a frozen node: the watchdog closes its connections without pidfd_getfd, and it fails the health check")
    pid = podman.inspect(NODES[0], "State.Pid")
    common.expect_watchdog(pid, f"{NODES[0]}:9092", client)
    run("sh", "-c", f"kill -STOP {pid}")
    check(podman.attempt("healthcheck", "run", NODES[0]).returncode == 1, "a frozen node passes the health check")
    common.round_trip(BOOTSTRAP, "frozen", client)
    run("sh", "-c", f"kill -CONT {pid}")
    wait_healthy()
    step(f"  all {producer.finish()} records were stored once")
    common.expect_records(BOOTSTRAP, "degraded", records, client)

    step("SIGTERM stops each container with exit code 0")
    for node in NODES:
        podman.run("stop", "--time=100", node)
        check(podman.inspect(node, "State.ExitCode") == "0", f"{node} did not stop cleanly")


common.main(body, dist=True)
