"""Three brokers behind sshd take every fault of the agent. The host must show it, the run must prove it, and pass."""

import itertools
import json
import re

import common
import faults
from common import check, step
from hosts import Hosts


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
    hosts.wait_healthy()
    faults.wait_clean(hosts)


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
    faults.wait_clean(hosts)

    for name, node in zip(args.faults, itertools.cycle(hosts.nodes)):
        inject(hosts, target, name, node)


def add_options(parser):
    faults.add_options(parser)
    parser.add_argument("--broker", choices=["chronik", "kafka"], default="chronik")


if __name__ == "__main__":
    common.main(body, options=add_options)
