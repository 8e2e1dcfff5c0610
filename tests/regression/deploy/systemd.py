"""Checks the units with systemd-analyze, and runs chronik.service with its sandbox under a real systemd."""

import common
import pages
from common import ROOT, check, run, step
from machine import Machine, find_one

UNITS = ROOT / "deploy/systemd"
CONFIG = "/etc/chronik/chronik.toml"
# In tenths, on systemd's scale from 0 to 10.
MAX_EXPOSURE = 20
# What the example configuration asks for. Nodes 2 and 3 never start.
SECURE = f"""
echo 127.0.0.1 chronik-1 >> /etc/hosts
cd /etc/chronik
chronikctl cert create-ca
chronikctl cert create-node 1 --hosts chronik-1
echo admin:an-example-password > certs/bootstrap-user
chown -R chronik certs
sed 's/^#\\([a-z_]* = \\)/\\1/' /usr/local/share/chronik/chronik.toml > {CONFIG}
rm -r /var/lib/chronik
"""


def install_from_archive(machine, packages):
    step("install the archive and the unit as the documentation says")
    archive = find_one(packages, "*-debug.tar.gz").name.replace("-debug", "")
    for page, heading in (("install.md", "## Archive"), ("systemd.md", "## Without the package")):
        blocks = pages.blocks((pages.DOCS / page).read_text().partition(heading)[2])
        # An earlier block can be for a single user.
        commands = next(content for _, content in blocks if content.startswith("sudo "))
        machine.shell(commands.replace("sudo ", "").replace("chronik-VERSION-linux-ARCH.tar.gz", f"/mnt/{archive}"))


def analyze(machine):
    step("systemd-analyze verify")
    for unit in UNITS.iterdir():
        run("tee", f"/etc/systemd/system/{unit.name}", input=unit.read_text(), host=machine)
    machine.shell("systemctl daemon-reload")
    for unit in UNITS.iterdir():
        done = common.attempt("systemd-analyze", "verify", unit.name.replace("@", "@nightly"), host=machine)
        check(done.returncode == 0 and not done.stdout + done.stderr, f"{unit.name}: {done.stdout}{done.stderr}")
    report = run("systemd-analyze", "security", "--offline=true", f"--threshold={MAX_EXPOSURE}", UNITS / "chronik.service")
    step(report.strip().splitlines()[-1])


def body(args):
    machine = Machine(args.dist)
    install_from_archive(machine, args.dist)
    analyze(machine)

    step("start: systemctl returns once the node has notified that it listens")
    machine.shell("systemctl start chronik; : </dev/tcp/127.0.0.1/9092")
    pid = machine.unit("MainPID")
    status = machine.shell(f"cat /proc/{pid}/status").splitlines()
    check({"Seccomp:\t2", "NoNewPrivs:\t1", "CapBnd:\t" + "0" * 16} <= set(status), f"no sandbox: {status}")
    machine.wait_ready()
    records = common.round_trip("127.0.0.1:9092", "kept", machine)

    step("reload: a node without certificates keeps running")
    machine.shell("systemctl reload chronik")
    common.round_trip("127.0.0.1:9092", "reloaded", machine)
    check(machine.unit("MainPID") == pid, "the reload ended the node")

    step("kill: systemd starts the node again")
    machine.shell(f"kill -KILL {pid}")
    common.wait_for("a restart", lambda: machine.unit("MainPID") not in (pid, "0"))
    machine.wait_ready()
    common.expect_records("127.0.0.1:9092", "kept", records, machine)

    step("freeze: the watchdog works in the sandbox")
    # Only a node that knows of others has a watchdog.
    machine.shell(f"""sed -i '/^bootstrap =/a peers = ["1@127.0.0.1:9192", "2@127.0.0.1:9193"]' {CONFIG}; systemctl restart chronik""")
    machine.wait_ready()
    common.expect_watchdog(machine.unit("MainPID"), "127.0.0.1:9092", machine)

    step("stop: exit code 0")
    machine.shell("systemctl stop chronik")
    check((machine.unit("Result"), machine.unit("ExecMainStatus")) == ("success", "0"), "the stop was not clean")

    step("the example as a secured cluster: the first node starts without a quorum, and reloads its certificates")
    machine.shell(SECURE + "systemctl start chronik; systemctl reload chronik")
    common.wait_for("the reload", lambda: "because of SIGHUP" in machine.shell("journalctl --unit=chronik --all"))

    step("a bad configuration fails the start and is not retried")
    machine.shell(f"echo 'misspelt = 1' >> {CONFIG}")
    check(not machine.succeeds("systemctl restart chronik"), "it started")
    check((machine.unit("SubState"), machine.unit("ExecMainStatus")) == ("failed", "2"), "systemd retries")


common.main(body, dist=True)
