"""A throwaway machine that runs a real systemd, for installing and breaking things without changing this one."""

import contextlib
import os
import tempfile
from pathlib import Path

import common
from common import check, run

# Writes go to a tmpfs above this machine's root. None of this machine's units or generators is visible, so only the
# journal starts, and the kernel's settings are read-only, except those of its own network.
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
mkdir dev/pts dev/net etc/systemd/system
mknod -m 666 dev/net/tun c 10 200
chmod 1777 tmp
hostname > etc/hostname.new
mv etc/hostname.new etc/hostname
mount -t devpts -o newinstance devpts dev/pts
ln -s pts/ptmx dev/ptmx
cp /lib/systemd/system/systemd-journald.service /lib/systemd/system/systemd-journald*.socket lib/systemd/system
rm -f lib/systemd/system/systemd-journald-audit.socket
for target in sysinit basic multi-user network-online timers; do
    printf '[Unit]\nDefaultDependencies=no\nWants=systemd-journald.service\n' > lib/systemd/system/$target.target
done
mount -t proc proc proc
mount --bind --read-only proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,rw proc/sys/net
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount --rbind --read-only "$2" mnt
ip link set lo up
pivot_root . media
umount --lazy /media
exec env -i container=chronik-check /lib/systemd/systemd --unit=multi-user.target
"""


def find_one(directory, pattern):
    found = list(directory.glob(pattern))
    check(len(found) == 1, f"{directory} has {len(found)} files {pattern}; run `cargo xtask dist`")
    return found[0]


def _create_cgroup(controller):
    """A child of our own cgroup, in version 1 of `controller` or, for "", in version 2. None if that is not mounted."""
    kind = ["--types=cgroup", f"--options={controller}"] if controller else ["--types=cgroup2"]
    mount = common.attempt("findmnt", *kind, "--first-only", "--noheadings", "--output=TARGET").stdout.strip()
    if not mount:
        return None
    ours = Path("/proc/self/cgroup").read_text().rpartition(f":{controller}:")[2].splitlines()[0]
    cgroup = Path(tempfile.mkdtemp(prefix=f"chronik-check-{os.getpid()}-", dir=f"{mount}{ours}"))
    cgroup.chmod(0o755)

    def remove():
        # The kernel refuses while a process is left.
        with contextlib.suppress(OSError):
            for directory, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(directory)
        return not cgroup.exists()

    common.cleanup.callback(common.wait_for, "the machine to end", remove)
    return cgroup


class Machine:
    """Pass it as `host=`. It sees the directory `files` at /mnt, and has the network of `host`, or else only loopback."""

    def __init__(self, files, host=None):
        check(os.geteuid() == 0, "run this check as root")
        check(not Path("/etc/chronik/chronik.toml").exists(), "Chronik is installed here; run this check on another machine")
        host = host or common.Host("machine", "127.0.0.1")
        self.name = host.name
        self.address = host.address
        join = []
        self.blkio = _create_cgroup("blkio")
        for cgroup in filter(None, (_create_cgroup(""), self.blkio)):
            join += ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', cgroup]
        namespaces = ["--mount", "--pid", "--uts", "--ipc", "--cgroup"]
        boot = ["unshare", *namespaces, "--fork", "--kill-child", "sh", "-c", BOOT, "boot", common.temp_dir(), files]
        # The machine ends with this script, even if that is killed.
        bound = ["setpriv", "--pdeathsig=KILL"]
        init = common.Process(self.name, *bound, *join, *boot, host=host, env={"PATH": common.SYSTEM_PATH})
        children = Path(f"/proc/{init.popen.pid}/task/{init.popen.pid}/children")

        def find_systemd():
            init.check_running()
            # Only after the exec is its root the throwaway one.
            pids = children.read_text().split()
            return next((pid for pid in pids if Path(f"/proc/{pid}/comm").read_text() == "systemd\n"), None)

        target = f"--target={common.wait_for('systemd to start', find_systemd)}"
        self.enter = ["nsenter", target, "--net", *namespaces, "--root", "--wd", "env", "-i", f"PATH={common.SYSTEM_PATH}", "HOME=/run"]
        common.wait_for("systemd to answer", lambda: self.succeeds("systemctl is-active multi-user.target"))
        common.cleanup.push(self._print_journal)

    def _print_journal(self, failure, *_):
        if failure:
            print(common.attempt("journalctl", "--lines=25", "--no-pager", host=self).stdout)

    def shell(self, script):
        """Requires that every command succeeds, and returns the output."""
        return run("bash", "-e", "-o", "pipefail", "-c", script, host=self).strip()

    def write(self, path, text):
        run("install", "-D", "--mode=644", "/dev/stdin", path, input=text, host=self)

    def succeeds(self, script):
        return common.attempt("bash", "-c", script, host=self).returncode == 0

    def unit(self, name):
        """A property of chronik.service."""
        return self.shell(f"systemctl show chronik --value --property={name}")

    def wait_ready(self):
        common.wait_for("the node to be ready", lambda: common.http_get("http://127.0.0.1:9292/readyz", host=self) is not None)
