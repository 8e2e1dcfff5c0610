"""The faults of chronik-chaos's agent: a step for each, its expected proof, and how the host's own programs see it."""

from typing import NamedTuple

import common
from hosts import BLKIO


class Case(NamedTuple):
    fault: str
    # `{}` stands for the node.
    target: str
    parameters: str
    # A regular expression for the proof in the run's schedule.
    proof: str
    # A shell command that succeeds on the node's host while the fault is in effect.
    symptom: str


DOWN = "! ss --listening --tcp --numeric | grep -q :9092"
RULES = "nft list ruleset | grep -q expires"
STARTED = r"runs again as process \d+"
CASES = {
    "kill": Case("kill", "{}", "", f"gone after SIGKILL.*{STARTED}", DOWN),
    "stop": Case("stop", "{}", "", f"exited .* after (systemctl stop|SIGTERM).*{STARTED}", DOWN),
    "restart": Case("restart", "{}", "", f"exited .* after (systemctl stop|SIGTERM).*{STARTED}", DOWN),
    "pause": Case("pause", "{}", "whole = true", "got no answer.*threads .* were stopped", "ps -e -o state= | grep -q t"),
    "partition": Case("partition", "isolate({})", "", r"\d+ packets were dropped", RULES),
    "partition_all": Case("partition", "isolate_all({})", "", "got no answer.*packets were dropped", RULES),
    "loss": Case("loss", "isolate({})", "percent = 10.0", r"\d+ packets were dropped", RULES),
    "delay": Case(
        "delay", "isolate_all({})", 'delay = "100ms"', "round trip.*delayed and 0 dropped", f"ip link show chronik-chaos && {RULES}"
    ),
    "disk_full": Case("disk_full", "{}", "", "ballast left", "df --output=pcent /var/lib/{chronik,kafka} | grep -q 100%"),
    # With version 1 of cgroups only fsyncs count, and Kafka makes few of them.
    "slow_disk": Case(
        "slow_disk",
        "{}",
        "operations_per_second = 1",
        "writes/s under a limit of 1",
        f"grep -q . {BLKIO}/blkio.throttle.write_iops_device /sys/fs/cgroup/system.slice/*/io.max",
    ),
}

SCENARIO = """name = "{name}"
duration = "{duration}s"
cluster = {{ partitions = 3 }}
workload = {{ rate = 15 }}
step = [{{ at = "1s", fault = "{case.fault}", target = "{target}", {lasts} with = {{ {case.parameters} }} }}]
expect = {{ all_steps = true, acked_min = 1, recover_max = "5m", final_max = "2m" }}
"""


def write_scenario(hosts, name, node, seconds):
    case = CASES[name]
    lasts = "" if case.fault == "restart" else f'for = "{seconds}s",'
    path = hosts.dir / f"{name}.toml"
    target = case.target.format(f"n{node}")
    path.write_text(SCENARIO.format(name=name, case=case, target=target, lasts=lasts, duration=seconds + 2))
    return path


def wait_clean(hosts):
    try:
        common.wait_for("clean hosts", lambda: not hosts.leftovers(), interval=1)
    except common.Failure:
        raise common.Failure(f"left behind: {hosts.leftovers()}") from None


def add_options(parser):
    parser.add_argument("--faults", nargs="+", choices=CASES, default=list(CASES), help="only these faults")
    parser.add_argument("--no-systemd", action="store_true", help="start the brokers with a script")
