"""A throwaway machine that runs a real systemd, for installing the package without changing this one."""

import os
from pathlib import Path

import common
from common import check, run

# Writes go to a tmpfs above this machine's root. None of this machine's units or generators is visible, so only the
# journal starts, and the kernel's settings are read-only.
BOOT = r"""
set -e
mount -t tmpfs tmpfs "$1"
cd "$1"
mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
cd root
for dir in dev run tmp etc/systemd etc/dpkg/dpkg.cfg.d lib/systemd/system lib/systemd/system-generators; do
    mount -t tmpfs -o mode=755 tmpfs $dir
done
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/pts etc/systemd/system
mount -t devpts -o newinstance devpts dev/pts
ln -s pts/ptmx dev/ptmx
cp /lib/systemd/system/systemd-journald.service /lib/systemd/system/systemd-journald*.socket lib/systemd/system
rm -f lib/systemd/system/systemd-journald-audit.socket
for target in sysinit basic multi-user network-online timers; do
    printf '[Unit]\nDefaultDependencies=no\nWants=systemd-journald.service\n' > lib/systemd/system/$target.target
done
mount -t proc proc proc
mount --bind --read-only proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount --bind --read-only "$2" mnt
ip link set lo up
pivot_root . media
umount --lazy /media
exec env -i container=chronik-check /lib/systemd/systemd --unit=multi-user.target
"""


def find_one(directory, pattern):
    found = list(directory.glob(pattern))
    check(len(found) == 1, f"{directory} has {len(found)} files {pattern}; run `cargo xtask dist`")
    return found[0]


def _create_cgroup():
    """A child of our own cgroup, for systemd to manage."""
    mount = run("findmnt", "--types=cgroup2", "--first-only", "--noheadings", "--output=TARGET").strip()
    ours = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    cgroup = Path(f"{mount}{ours}/chronik-check-{os.getpid()}")
    cgroup.mkdir()

    def remove():
        common.wait_for("the machine to end", lambda: "populated 0" in (cgroup / "cgroup.events").read_text())
        for directory, _, _ in os.walk(cgroup, topdown=False):
            os.rmdir(directory)

    common.cleanup.callback(remove)
    return cgroup


class Machine:
    """Pass it as `host=`. It has a loopback network of its own, and sees the directory `packages` at /mnt."""

    def __init__(self, packages):
        check(os.geteuid() == 0, "run this check as root")
        check(not Path("/etc/chronik/chronik.toml").exists(), "Chronik is installed here; run this check on another machine")
        self.deb = f"/mnt/{find_one(packages, '*.deb').name}"
        join = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', _create_cgroup()]
        namespaces = ["--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup"]
        boot = ["unshare", *namespaces, "--fork", "--kill-child", "sh", "-c", BOOT, "boot", common.temp_dir(), packages]
        init = common.Process("the machine", *join, *boot, env={"PATH": common.SYSTEM_PATH})
        children = Path(f"/proc/{init.popen.pid}/task/{init.popen.pid}/children")

        def find_systemd():
            init.check_running()
            # Only after the exec is its root the throwaway one.
            pids = children.read_text().split()
            return next((pid for pid in pids if Path(f"/proc/{pid}/comm").read_text() == "systemd\n"), None)

        target = f"--target={common.wait_for('systemd to start', find_systemd)}"
        self.enter = ["nsenter", target, *namespaces, "--root", "--wd", "env", "-i", f"PATH={common.SYSTEM_PATH}", "HOME=/run"]
        common.wait_for("systemd to answer", lambda: self.succeeds("systemctl is-active multi-user.target"))
        common.cleanup.push(self._print_journal)

    def _print_journal(self, failure, *_):
        if failure:
            print(common.attempt("journalctl", "--lines=25", "--no-pager", host=self).stdout)

    def shell(self, script):
        """Requires that every command succeeds, and returns the output."""
        return run("bash", "-e", "-o", "pipefail", "-c", script, host=self).strip()

    def succeeds(self, script):
        return common.attempt("bash", "-c", script, host=self).returncode == 0

    def unit(self, name):
        """A property of chronik.service."""
        return self.shell(f"systemctl show chronik --value --property={name}")

    def wait_ready(self):
        common.wait_for("the node to be ready", lambda: common.http_get("http://127.0.0.1:9292/readyz", host=self) is not None)
