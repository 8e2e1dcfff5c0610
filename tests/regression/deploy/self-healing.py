"""Every fault on Chronik behind sshd must end with no command when the tool is killed, the agent is killed, or the link is cut."""

import contextlib
import time

import common
import faults
from common import check, step
from hosts import Hosts

NODE = 2
# The hosts have their own process namespaces, so these patterns cannot match a process of this machine.
SIGNALS = {
    "agent": "kill -KILL $(pgrep --full '^[^ ]*chronik-chaos agent$')",
    "sigterm": "kill -TERM $(pgrep --full '^chronik-chaos agent --timer') $(pgrep --full '^[^ ]*chronik-chaos agent$')",
    "frozen-agent": "kill -STOP $(pgrep --full '^[^ ]*chronik-chaos agent$')",
    "agent-and-timer": "kill -KILL $(pgrep --full '^chronik-chaos agent --timer') $(pgrep --full '^[^ ]*chronik-chaos agent$')",
}
# The faults that each accident is tried with. Without the timer process, only systemd and the kernel end a fault. `heal`
# stands for an operator who ends a run from another terminal.
ACCIDENTS = {
    "tool": faults.CASES,
    "agent": faults.CASES,
    "link": faults.CASES,
    "sigterm": ["kill", "slow_disk"],
    "frozen-agent": ["pause"],
    "agent-and-timer": ["kill", "partition", "delay"],
    "heal": ["kill", "pause", "partition"],
}
# Makes a restart last long enough to be interrupted.
SLOW_STOP = "[Service]\nExecStopPost=+/bin/sh -c 'while test -e /run/hold-stop; do sleep 0.2; done'\n"


def heal(hosts):
    done = hosts.chaos("heal", "--target", hosts.inventory, "--yes")
    check(done.returncode == 0, f"heal exited with {done.returncode}\n{done.stdout}{done.stderr}")


def start_fault(hosts, name, seconds):
    """Returns the tool's process once the fault shows on its host."""
    scenario = faults.write_scenario(hosts, name, NODE, seconds)
    tool = hosts.start_chaos("run", scenario, "--target", hosts.inventory, "--yes", "--out", common.temp_dir())

    def is_in_effect():
        tool.check_running()
        return hosts.nodes[NODE].succeeds(faults.CASES[name].symptom)

    common.wait_for(f"{name} to show on its host", is_in_effect, timeout=300, interval=1)
    return tool


def interrupt(hosts, name, accident):
    machine = hosts.nodes[NODE]
    symptom = faults.CASES[name].symptom
    needs_deadline = accident == "agent-and-timer"
    if name == "restart":
        machine.shell("touch /run/hold-stop")
    tool = start_fault(hosts, name, 20 if needs_deadline else 3600)

    begun = time.monotonic()
    with hosts.link_cut() if accident == "link" else contextlib.nullcontext():
        if accident == "tool":
            tool.kill()
        elif accident == "heal":
            heal(hosts)
        elif accident in SIGNALS:
            machine.shell(SIGNALS[accident])
        machine.shell("rm -f /run/hold-stop")

        common.wait_for(f"{name} to end", lambda: not machine.succeeds(symptom), interval=1)
        seconds = time.monotonic() - begun
        hosts.wait_healthy()
        common.wait_for("the run to end", lambda: tool.popen.poll() is not None, timeout=400)
        if not needs_deadline:
            faults.wait_clean(hosts)

    if accident != "tool":
        check(tool.popen.returncode == 4, f"the run exited with {tool.popen.returncode} instead of being inconclusive")
    heal(hosts)
    faults.wait_clean(hosts)
    check("chaos" not in hosts.ctl("topic", "list"), "the run's topic is left")
    step(f"{name}, {accident}: the fault ended after {seconds:.0f} s")


def check_interference(hosts):
    """Other programs change the host during a fault. The run must say what happened, and `heal` must finish the job."""
    machine = hosts.nodes[NODE]
    config = "/etc/chronik/chronik.toml"
    for name, change, message in [
        ("partition", "nft flush ruleset", "was the firewall reloaded?"),
        ("kill", f"echo 'typo = 1' >> {config}", "its service failed to start"),
    ]:
        tool = start_fault(hosts, name, 15)
        machine.shell(change)
        common.wait_for(f"the run to say `{message}`", lambda: message in tool.log.read_text())

        machine.shell(f"sed -i /^typo/d {config}")
        heal(hosts)
        hosts.wait_healthy()
        common.wait_for("the run to end", lambda: tool.popen.poll() is not None, timeout=400)
        check(tool.popen.returncode == 4, f"the run exited with {tool.popen.returncode} instead of being inconclusive")
        faults.wait_clean(hosts)
        step(f"{name}, then `{change}`: {message}")


def check_missed_hosts(hosts):
    wrong = hosts.dir / "wrong-host.toml"
    wrong.write_text(f'{hosts.inventory.read_text()}node.{NODE}.host = "node-1"\n')
    done = hosts.chaos("heal", "--target", wrong, "--yes")
    check(done.returncode == 3 and "neither the broker nor" in done.stderr, f"heal accepts a wrong host:\n{done.stdout}{done.stderr}")

    hosts.nodes[NODE].shell("systemctl stop sshd")
    done = hosts.chaos("heal", "--target", hosts.inventory, "--yes")
    check(done.returncode == 3 and f"node-{NODE}" in done.stderr, f"heal does not name the host that it missed:\n{done.stderr}")


def body(args):
    hosts = Hosts(args.bin, systemd=not args.no_systemd)
    if hosts.systemd:
        hosts.nodes[NODE].write("/etc/systemd/system/chronik.service.d/slow-stop.conf", SLOW_STOP)
        hosts.nodes[NODE].shell("systemctl daemon-reload")

    for accident in args.accidents:
        for name in args.faults:
            needs_systemd = name == "restart" or (name == "kill" and accident == "agent-and-timer")
            if name in ACCIDENTS[accident] and (hosts.systemd or not needs_systemd):
                interrupt(hosts, name, accident)

    if hosts.systemd:
        check_interference(hosts)
        check_missed_hosts(hosts)


def add_options(parser):
    faults.add_options(parser)
    parser.add_argument("--accidents", nargs="+", choices=ACCIDENTS, default=list(ACCIDENTS), help="only these accidents")


if __name__ == "__main__":
    common.main(body, options=add_options)
