"""Three brokers behind sshd take every fault of the agent. The host must show it, the run must prove it, and pass."""

import itertools
import json
import re

import common
import faults
from common import check, step
from hosts import Hosts

# Another service of the host, such as Kafka Connect.
DEPENDENT_UNIT = "[Unit]\n{dependency}={broker}.service\nAfter={broker}.service\n[Service]\nExecStart=sleep infinity\n"
# Closes a connection whose data is not acknowledged, as a run does during a partition.
ABANDON_REQUEST = r"""
exec 3<>/dev/tcp/node-1/9092
port=$(ss --tcp --numeric --no-header state established dport = :9092 | awk '{ sub(/.*:/, "", $3); print $3 }')
nft "table inet late { chain in { type filter hook input priority 0; tcp dport $port drop; }; }"
echo request >&3
"""


def start_dependents(hosts, dependency):
    for machine in hosts.nodes.values():
        machine.write("/etc/systemd/system/dependent.service", DEPENDENT_UNIT.format(dependency=dependency, broker=hosts.broker))
        machine.shell("systemctl daemon-reload; systemctl start dependent")


def inject(hosts, target, name, node):
    case = faults.CASES[name]
    out = common.temp_dir()
    old_pid = hosts.pid(node)
    # Kafka fences a silent broker after nine seconds.
    tool = hosts.start_chaos("run", faults.write_scenario(hosts, name, node, 12), *target, "--yes", "--out", out)

    def is_in_effect():
        tool.check_running()
        return hosts.pid(node) != old_pid if name == "restart" else hosts.nodes[node].succeeds(case.symptom)

    common.wait_for(f"{name} to show on its host", is_in_effect, timeout=300, interval=1)
    common.wait_for("the run to end", lambda: tool.popen.poll() is not None, timeout=900)
    tool.wait()

    [schedule] = out.glob("*/schedule.jsonl")
    proof = json.loads(schedule.read_text())["proof"]
    step(f"{name}: {proof}")
    check(re.search(case.proof, proof), f"the proof does not match `{case.proof}`")
    if hosts.systemd:
        check(hosts.nodes[node].succeeds("systemctl is-active dependent"), "a service that requires the broker was left stopped")
    hosts.wait_healthy()
    faults.wait_clean(hosts)


def check_late_request(hosts, target):
    """A run must not create its topic while a request of an earlier run could still reach it."""
    common.run("bash", "-ec", ABANDON_REQUEST, host=hosts.operator)
    tool = hosts.start_chaos("run", faults.write_scenario(hosts, "loss", 1, 5), *target, "--yes", "--out", common.temp_dir())
    common.wait_for("the run to wait", lambda: "requests of an earlier run" in tool.log.read_text())
    check("chaos" not in hosts.ctl("topic", "list"), "the run has created its topic")

    common.run("nft", "delete table inet late", host=hosts.operator)
    tool.wait()
    step("a run waits for the requests of an earlier one")


def expect_refusal(hosts, target, setting, message):
    """`doctor` must object to an inventory with this line."""
    correct = hosts.inventory.read_text()
    hosts.inventory.write_text(f"{correct}{setting}\n")
    done = hosts.chaos("doctor", *target)
    hosts.inventory.write_text(correct)
    check(message in done.stdout, f"doctor accepts `{setting}`:\n{done.stdout}{done.stderr}")


def body(args):
    hosts = Hosts(args.bin, args.broker, systemd=not args.no_systemd)
    target = ["--target", hosts.inventory, *(["--upload"] if args.broker == "kafka" else [])]

    doctor = hosts.chaos("doctor", *target)
    step(doctor.stdout + doctor.stderr)
    check(doctor.returncode == 0 and "  no  " not in doctor.stdout, "doctor does not allow every fault")
    expect_refusal(hosts, target, 'node.1.host = "node-2"', "is node 1 of the cluster")
    if hosts.systemd:
        expect_refusal(hosts, target, 'node.1.unit = "sshd"', "does not run in the service `sshd`")
        start_dependents(hosts, "BindsTo")
        expect_refusal(hosts, target, "", "`dependent.service` would stop")
        start_dependents(hosts, "Requires")
    faults.wait_clean(hosts)

    check_late_request(hosts, target)
    for name, node in zip(args.faults, itertools.cycle(hosts.nodes)):
        inject(hosts, target, name, node)


def add_options(parser):
    faults.add_options(parser)
    parser.add_argument("--broker", choices=["chronik", "kafka"], default="chronik")


if __name__ == "__main__":
    common.main(body, options=add_options)
