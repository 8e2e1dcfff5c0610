"""Three hosts behind Debian's sshd that run Chronik or Apache Kafka, for the checks of `chronik-chaos --target`.

Each host has its own systemd, processes, network, /run, cgroups and a small ext4 for the broker's data, so that no fault
reaches this machine. Run this file to try things by hand: it keeps the hosts until Ctrl-C or SIGTERM.
"""

import contextlib
import json
import os
import signal
from pathlib import Path

import common
from common import ROOT, check, run, step, write_script
from machine import Machine

# Three JVMs start slowly on a busy machine.
HEALTHY_TIMEOUT = 400
START_COMMAND = "/usr/local/bin/start-broker"
BLKIO = "/sys/fs/cgroup/blkio/broker"

INSTALL = r"""
tar -C /mnt/debian -c usr etc/pam.d | tar -C / -x --keep-directory-symlink
cp /mnt/hosts /etc/hosts
: > /etc/resolv.conf
id sshd || useradd --system sshd
useradd --system --user-group {broker}
useradd --create-home --no-user-group --password '*' --shell /bin/sh gameday
echo 'gameday ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers
echo 'Defaults secure_path="{path}"' >> /etc/sudoers
mkdir -p /run/sshd /var/lib/{broker}
mount --bind /mnt/disk /var/lib/{broker}
umount /mnt/disk
rmdir /var/lib/{broker}/lost+found
chown {broker}: /var/lib/{broker}
"""
SSHD_UNIT = """[Service]
Type=notify
ExecStart=/usr/sbin/sshd -D -e -f /dev/null -h /mnt/host-key -o AuthorizedKeysFile=/mnt/user-key.pub \\
    -o StrictModes=no -o UsePAM=no -o PasswordAuthentication=no -o "Subsystem=sftp internal-sftp"
KillMode=process
"""
SSH_CONFIG = """User gameday
IdentityFile {files}/user-key
IdentitiesOnly yes
IdentityAgent none
UserKnownHostsFile {files}/known-hosts
KexAlgorithms curve25519-sha256
"""
CHRONIK_CONFIG = """node.id = {id}
node.data_dir = "/var/lib/chronik"
cluster.peers = {peers}
cluster.bootstrap = "all"
kafka.listen = "0.0.0.0:9092"
kafka.advertised = "{name}:9092"
peer.listen = "0.0.0.0:9192"
admin.listen = "0.0.0.0:9292"
security.insecure = true
wal.segment_size = "8MiB"
wal.preallocated_segments = 1
"""
# As in most deployments, replication has a listener of its own that Metadata does not show.
KAFKA_CONFIG = """process.roles=broker,controller
node.id={id}
controller.quorum.voters={voters}
listeners=PLAINTEXT://:9092,CONTROLLER://:9093,INTERNAL://:9094
advertised.listeners=PLAINTEXT://{name}:9092,INTERNAL://{name}:9094
inter.broker.listener.name=INTERNAL
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT
log.dirs=/var/lib/kafka
min.insync.replicas=2
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=4
transaction.state.log.num.partitions=4
log.cleaner.dedupe.buffer.size=8388608
"""
# These lines override the ones above.
BROKER_ONLY = """process.roles=broker
controller.quorum.voters=100@controller:9093
listeners=PLAINTEXT://:9092,INTERNAL://:9094
"""
CONTROLLER_CONFIG = """process.roles=controller
node.id=100
controller.quorum.voters=100@controller:9093
listeners=CONTROLLER://:9093
controller.listener.names=CONTROLLER
log.dirs={dir}
min.insync.replicas=2
"""
KAFKA_FORMAT = "kafka.tools.StorageTool format -t Z2FtZS1kYXktY2x1c3Rlcg -c"
KAFKA_UNIT = """[Service]
ExecStart={command}
User=kafka
Restart=on-abnormal
RestartSec=5
SuccessExitStatus=143
"""
JAVA = "java -Xmx384M -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dlog4j2.level=WARN -cp '/mnt/jars/*'"
# All that a fault could leave behind, one thing per line. The brackets keep grep from finding this script.
FOOTPRINT = f"""
nft list tables
ls /sys/class/net
ip rule; ip -6 rule; ip -4 route show table all
ps -e -o args= | grep 'chronik-[c]haos'
ps -eL -o state=,comm= | grep -i '^t'
systemctl list-units --all --plain --no-legend | grep -o '^[^ ]*[c]haos[^ ]*'
find /run /tmp /var/tmp /home/gameday /usr/local/bin /var/lib/chronik /var/lib/kafka -maxdepth 2 -name '*chronik-[c]haos*'
grep . {BLKIO}/blkio.throttle.*_device /sys/fs/cgroup/system.slice/*/io.max
"""


def find_kafka_jars(programs):
    """Apache Kafka in the version that our programs test against, which `chronik-chaos` downloads on first use."""
    cache = Path(os.environ.get("CHRONIK_CACHE_DIR", ROOT / "target"))
    pattern = "foreign/kafka-4.*/recipe"
    if not any(cache.glob(pattern)):
        step("downloading Apache Kafka")
        first_use = [programs / "chronik-chaos", "run", "single-healthy", "--target=kafka", "--out", common.temp_dir()]
        run(*first_use, env={"CHRONIK_CACHE_DIR": cache}, timeout=common.INSTALL_TIMEOUT)
    return max(cache.glob(pattern)).with_name("jars")


class Hosts:
    """A healthy cluster with the topic `orders`, and an operator's host from which `ssh node-ID` logs in and may use sudo.

    `broker` is "chronik" or "kafka", which also names the unit, the user and the directory in /var/lib. Kafka's hosts
    lack `chronik-chaos`, so a run needs `--upload`. With `systemd=False` the hosts have no `systemctl`, and
    `START_COMMAND` starts the broker. `settings` are further lines of the broker's configuration. With
    `controller=True`, Kafka has a dedicated controller on a further host, which has no sshd.
    """

    def __init__(self, programs, broker="chronik", ids=(1, 2, 3), systemd=True, disk="1G", settings="", controller=False):
        self.programs = programs
        self.broker = broker
        self.systemd = systemd
        self.bootstrap = ",".join(f"node-{id}:9092" for id in ids)
        # The operator's home directory.
        self.dir = common.temp_dir()
        self._files = common.temp_dir()
        self._files.chmod(0o755)

        step(f"starting {len(ids)} hosts with {broker}")
        network = common.Network()
        self.operator = network.host("operator")
        hosts = {id: network.host(f"node-{id}") for id in ids}
        if controller:
            self._start_controller(network.host("controller"))
            settings += BROKER_ONLY
        (self._files / "hosts").write_text(network.hosts_file.read_text())
        self._prepare_ssh()
        self.nodes = {id: self._boot(host, disk) for id, host in hosts.items()}
        for id in ids:
            self._install_broker(id, settings)
            self.start(id)

        self.wait_healthy()
        self.ctl("topic", "create", "orders", "--partitions=3", "--replicas=3", "--yes")
        self.wait_healthy()
        self._clean = self._read_footprint()

        self.inventory = self.dir / "inventory.toml"
        service = f'unit = "{broker}"' if systemd else f'start_cmd = "{START_COMMAND}"'
        self.inventory.write_text(f'bootstrap = "{self.bootstrap}"\nssh = {{ {service}, sudo = true }}\n')

    def _start_controller(self, host):
        config = self._files / "controller.properties"
        config.write_text(CONTROLLER_CONFIG.format(dir=common.temp_dir()))
        java = JAVA.replace("/mnt/jars", str(find_kafka_jars(self.programs)))
        run("sh", "-c", f"{java} {KAFKA_FORMAT} {config}", host=host)
        common.Process("the controller", "sh", "-c", f"exec {java} kafka.Kafka {config}", host=host)

    def _prepare_ssh(self):
        """Gives the operator an `ssh` that reads none of the user's own keys or settings."""
        for key in ("host-key", "user-key"):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._files / key)
        (self._files / "known-hosts").write_text(f"* {(self._files / 'host-key.pub').read_text()}")
        (self._files / "ssh-config").write_text(SSH_CONFIG.format(files=self._files))
        write_script(self._files / "ssh", [common.program("ssh"), "-F", self._files / "ssh-config"])
        path = f"{self._files}:{self.programs}:{common.SYSTEM_PATH}"
        self.operator.enter += ["env", "-u", "XDG_CONFIG_HOME", "-u", "XDG_STATE_HOME", f"PATH={path}", f"HOME={self.dir}"]

    def _boot(self, host, disk):
        shared = {"bin": self.programs, "debian": common.unpack_debian("openssh-server", "libwrap0", "sudo")}
        if self.broker == "kafka":
            shared["jars"] = find_kafka_jars(self.programs)
        for name, source in shared.items():
            (self._files / name).mkdir(exist_ok=True)
            host.mount(source, self._files / name, read_only=True)
        host.mount_disk(self._files / "disk", disk)

        machine = Machine(self._files, host)
        machine.shell(INSTALL.format(broker=self.broker, path=common.SYSTEM_PATH))
        machine.write("/etc/systemd/system/sshd.service", SSHD_UNIT)
        machine.shell("systemctl start sshd")
        return machine

    def _install_broker(self, id, settings):
        machine = self.nodes[id]
        if self.broker == "chronik":
            peers = json.dumps([f"{peer}@node-{peer}:9192" for peer in self.nodes])
            machine.write("/etc/chronik/chronik.toml", CHRONIK_CONFIG.format(id=id, name=machine.name, peers=peers) + settings)
            machine.shell("ln -sf /mnt/bin/chronik{-server,ctl,-chaos} /usr/bin")
            command = "chronik-server --config /etc/chronik/chronik.toml"
            unit = (ROOT / "deploy/systemd/chronik.service").read_text()
        else:
            voters = ",".join(f"{peer}@node-{peer}:9093" for peer in self.nodes)
            config = "/etc/kafka/server.properties"
            machine.write(config, KAFKA_CONFIG.format(id=id, name=machine.name, voters=voters) + settings)
            machine.shell(f"runuser -u kafka -- {JAVA} {KAFKA_FORMAT} {config}")
            command = f"{JAVA} kafka.Kafka {config}"
            unit = KAFKA_UNIT.format(command=command)

        start = "#!/bin/sh\n"
        unit += "[Service]\nIOAccounting=yes\n"
        # The host's systemd manages only version 2. If the kernel has the I/O controller in version 1, the broker is
        # put into a cgroup there, as a systemd for version 1 would do.
        if machine.blkio:
            machine.shell(f"mount --mkdir -t cgroup -o blkio cgroup {Path(BLKIO).parent}; mkdir {BLKIO}")
            unit += f"ExecStartPost=-+/bin/sh -c 'echo $MAINPID > {BLKIO}/cgroup.procs'\n"
            start += f"echo $$ > {BLKIO}/cgroup.procs\n"

        if self.systemd:
            machine.write(f"/etc/systemd/system/{self.broker}.service", unit)
        else:
            start += "mkdir -p /sys/fs/cgroup/broker\necho $$ > /sys/fs/cgroup/broker/cgroup.procs\n"
            user = f"setpriv --reuid={self.broker} --regid={self.broker} --clear-groups"
            machine.write(START_COMMAND, f"{start}cd /\nsetsid --fork systemd-cat {user} {command} </dev/null\n")
            machine.shell(f"chmod +x {START_COMMAND}; rm -rf /run/systemd/system $(which systemctl systemd-run)")

    def pid(self, id):
        """The process that listens on the Kafka port, as its host numbers it, or None."""
        listener = self.nodes[id].shell("ss --listening --tcp --processes --no-header sport = :9092")
        return min((int(owner.split(",")[0]) for owner in listener.split("pid=")[1:]), default=None)

    def start(self, id):
        if self.systemd:
            self.nodes[id].shell(f"systemctl start {self.broker}")
        else:
            # What `shell` starts stays in the cgroup of this script, outside the host.
            run("ssh", f"node-{id}", "sudo", START_COMMAND, host=self.operator)

    def stop(self, id):
        pid = self.pid(id)
        self.nodes[id].shell(f"systemctl stop {self.broker}" if self.systemd else f"kill {pid}; tail --pid={pid} -f /dev/null")

    def ctl(self, *arguments):
        return run("chronikctl", "--bootstrap-server", self.bootstrap, *arguments, host=self.operator)

    def chaos(self, *arguments, **options):
        """Runs `chronik-chaos` on the operator's host, in `dir`, and returns its `CompletedProcess`."""
        options.setdefault("timeout", 900)
        return common.attempt("chronik-chaos", *arguments, host=self.operator, cwd=self.dir, **options)

    def start_chaos(self, *arguments):
        """Like `chaos`, in the background. `popen.kill()` of the result hits only the tool, and `kill()` its ssh too."""
        return common.Process("chronik-chaos", "chronik-chaos", *arguments, host=self.operator, cwd=self.dir)

    def is_healthy(self):
        """Whether every broker tells kcat that all brokers are up and all replicas are in sync."""
        for machine in self.nodes.values():
            done = common.attempt("kcat", "-b", f"{machine.name}:9092", "-L", "-J", "-m", "3", host=self.operator)
            if done.returncode != 0:
                return False
            metadata = json.loads(done.stdout)
            partitions = [partition for topic in metadata["topics"] for partition in topic["partitions"]]
            if len(metadata["brokers"]) < len(self.nodes):
                return False
            if any(partition["leader"] < 0 or len(partition["isrs"]) < len(partition["replicas"]) for partition in partitions):
                return False
        return True

    def wait_healthy(self):
        common.wait_for("a healthy cluster", self.is_healthy, HEALTHY_TIMEOUT, interval=1)

    @contextlib.contextmanager
    def link_cut(self):
        """Silently drops the operator's ssh packets in both directions."""
        rules = """table inet link {
            chain in { type filter hook input priority 0; tcp sport 22 drop; }
            chain out { type filter hook output priority 0; tcp dport 22 drop; }
        }
        """
        run("nft", "--file", "-", input=rules, host=self.operator)
        yield
        run("nft", "delete table inet link", host=self.operator)

    def _read_footprint(self):
        return {
            f"{machine.name}: {line}"
            for machine in self.nodes.values()
            for line in common.attempt("bash", "-c", FOOTPRINT, host=machine).stdout.splitlines()
        }

    def leftovers(self):
        """The tables, devices, routes, processes, stopped threads, units, files and I/O limits that the hosts have gained."""
        return sorted(self._read_footprint() - self._clean)


def add_options(parser):
    parser.add_argument("--broker", choices=["chronik", "kafka"], default="chronik")
    parser.add_argument("--no-systemd", action="store_true", help="start the brokers with a script")


def keep_hosts(args):
    hosts = Hosts(args.bin, args.broker, systemd=not args.no_systemd)
    for host in [hosts.operator, *hosts.nodes.values()]:
        write_script(hosts.dir / host.name, host.enter)
    check(run("ssh", "node-1", "sudo", "id", "-u", host=hosts.operator) == "0\n", "sudo over ssh does not give root")
    step(f"ready; end the hosts with Ctrl-C or `kill {os.getpid()}`. For example:")
    step(f"  {hosts.dir}/operator chronik-chaos doctor --target {hosts.inventory}")
    step(f"  {hosts.dir}/node-1 journalctl --lines=20")
    signal.pause()


if __name__ == "__main__":
    common.main(keep_hosts, options=add_options)
