"""What the checks of the deployment files share: commands, waiting, private networks, nodes and kcat.

A script passes its function to `main`. All that it starts or creates through this module is removed when that
function ends, also by a failure, Ctrl-C or SIGTERM.
"""

import argparse
import contextlib
import itertools
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# Bounds for things that hang, not expectations: the machine may be busy.
TIMEOUT = 120
INSTALL_TIMEOUT = 900
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

cleanup = contextlib.ExitStack()
_processes = []


class Failure(Exception):
    """A check that did not hold."""


def main(body, dist=False, options=None):
    """Calls `body(args)`. `args.bin` and `args.dist` are absolute paths; `options(parser)` may add arguments."""
    parser = argparse.ArgumentParser(description=sys.modules["__main__"].__doc__)
    parser.add_argument("--bin", type=_absolute, required=True, help="directory with the four programs")
    parser.add_argument("--dist", type=_absolute, required=dist, help="directory written by `cargo xtask dist`")
    if options:
        options(parser)
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with cleanup:
        try:
            body(args)
        except KeyboardInterrupt:
            sys.exit(130)
        except Failure as failure:
            for process in _processes:
                print(f"--- end of the log of {process.name}\n{process.tail()}", file=sys.stderr)
            sys.exit(f"FAILED: {failure}")
        finally:
            # A second signal must not interrupt the cleanup.
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
    print("ok")


def _absolute(path):
    return Path(path).resolve()


def step(text):
    print(text, flush=True)


def check(condition, message):
    if not condition:
        raise Failure(message)


def temp_dir():
    return Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="chronik-deploy-")))


def write_script(path, command):
    """Writes a program that runs `command` with further arguments."""
    path.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
    path.chmod(0o755)


def _command(command, host):
    return [str(word) for word in [*(host.enter if host else []), *command]]


def _environment(extra):
    """Ours without `CHRONIK_*`, which would configure the programs under test, plus `extra`."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK")}
    return inherited | {name: str(value) for name, value in (extra or {}).items()}


def attempt(*command, host=None, env=None, cwd=None, input="", timeout=TIMEOUT):
    """Runs a command, on `host` if given, and returns its `CompletedProcess` whatever its exit code."""
    words = _command(command, host)
    try:
        return subprocess.run(
            words, env=_environment(env), cwd=cwd, input=input, timeout=timeout, capture_output=True, text=True
        )
    except FileNotFoundError as error:
        raise Failure(f"cannot run `{shlex.join(words)}`: {error}") from None
    except subprocess.TimeoutExpired as error:
        raise Failure(f"`{shlex.join(words)}` did not end within {timeout} s\n{error.stderr or ''}") from None


def run(*command, **options):
    """Like `attempt`, but requires success and returns the standard output."""
    done = attempt(*command, **options)
    check(done.returncode == 0, f"`{shlex.join(done.args)}` exited with {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_for(what, condition, timeout=TIMEOUT, interval=0.2):
    """Returns the first true result of `condition()`."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        check(time.monotonic() < deadline, f"waited {timeout} s for {what}")
        time.sleep(interval)
    return result


def program(name, package=None):
    """The path of a program: from PATH, or else from the conda-forge `package`, installed under `target/tools`."""
    if found := shutil.which(name, path=os.environ.get("PATH", "") + ":" + SYSTEM_PATH):
        return Path(found)
    check(package, f"`{name}` is missing: install it, or use `cargo xtask verify`, which does")
    prefix = ROOT / "target/tools" / package
    path = prefix / "bin" / name
    if not path.exists():
        check(shutil.which("micromamba"), f"`{name}` is missing: put it or `micromamba` on PATH")
        step(f"installing {package} from conda-forge")
        channel = ["--override-channels", "--channel", "conda-forge"]
        run("micromamba", "create", "--yes", "--prefix", prefix, *channel, package, timeout=INSTALL_TIMEOUT)
    check(path.exists(), f"`{name}` is not in the conda-forge package {package}")
    return path


def python_with(name, requirement):
    """The Python of the environment `target/tools/NAME`, with a package from PyPI."""
    prefix = ROOT / "target/tools" / name
    python = prefix / "bin/python"
    if not (prefix / "bin/pip").exists():
        step(f"installing {requirement} from PyPI")
        run(sys.executable, "-m", "venv", prefix, timeout=INSTALL_TIMEOUT)
    run(python, "-m", "pip", "install", "--disable-pip-version-check", requirement, timeout=INSTALL_TIMEOUT)
    return python


def unpack_debian(*packages):
    """A directory with the files of Debian's packages. Installing them would start their services on this machine."""
    root = ROOT / "target/tools/debian" / "+".join(packages)
    if not root.exists():
        step(f"unpacking {', '.join(packages)} from Debian")
        root.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=root.parent) as work:
            run("apt-get", "download", *packages, cwd=work, timeout=INSTALL_TIMEOUT)
            for deb in Path(work).glob("*.deb"):
                run("dpkg-deb", "--extract", deb, "root", cwd=work)
            # Another check may have unpacked them meanwhile.
            if not root.exists():
                Path(work, "root").rename(root)
    return root


def http_get(url, *curl_options, host=None):
    """The body of a successful response, or None."""
    curl = [program("curl"), "--silent", "--fail", "--noproxy", "*", "--max-time", "10"]
    done = attempt(*curl, *curl_options, url, host=host)
    return done.stdout if done.returncode == 0 else None


class Process:
    """A program in the background. A failed check prints the end of its log."""

    def __init__(self, name, *command, host=None, env=None, cwd=None):
        self.name = name
        self.host = host
        self.log = temp_dir() / "log"
        self._launch = {"args": _command(command, host), "env": _environment(env), "cwd": cwd}
        self.start()
        _processes.append(self)
        cleanup.callback(self.kill)

    def start(self):
        """Starts it again after `stop` or `kill`."""
        with self.log.open("ab") as log:
            self.popen = subprocess.Popen(
                **self._launch, stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True
            )

    def wait(self):
        """Requires that it ends with exit code 0."""
        wait_for(f"{self.name} to end", lambda: self.popen.poll() is not None)
        check(self.popen.returncode == 0, f"{self.name} exited with {self.popen.returncode}")

    def stop(self):
        """Requires a clean exit on SIGTERM."""
        self.check_running()
        self.popen.terminate()
        self.wait()

    def kill(self):
        if self.popen.poll() is None:
            os.killpg(self.popen.pid, signal.SIGKILL)
            self.popen.wait()

    def check_running(self):
        check(self.popen.poll() is None, f"{self.name} exited with {self.popen.returncode}")

    def wait_http(self, url, *curl_options):
        """Waits until `url`, such as a node's `/readyz`, succeeds on the host of this process."""

        def responds():
            self.check_running()
            return http_get(url, *curl_options, host=self.host) is not None

        wait_for(f"{url} of {self.name}", responds)

    def tail(self, lines=15):
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])


class Host:
    """Network, mount and host name namespaces. Pass it as `host=`; other files are those of the machine."""

    def __init__(self, name, address):
        self.name = name
        self.address = address
        # `cat` holds the namespaces and ends with its input, so they go away even if this script is killed.
        holder = subprocess.Popen(
            [program("unshare"), "--net", "--mount", "--uts", "sh", "-c", "echo && exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        cleanup.enter_context(holder)
        check(holder.stdout.readline(), "cannot create namespaces: run this check as root")
        self.pid = holder.pid
        self.enter = [program("nsenter"), f"--target={self.pid}", "--net", "--mount", "--uts", "--wd=."]
        run("hostname", name, host=self)
        self.ip("link set lo up")

    def ip(self, *commands):
        run(program("ip"), "-batch", "-", input="\n".join(commands) + "\n", host=self)

    def mount(self, source, target, read_only=False):
        """Shows `source` at the existing path `target`, on this host only."""
        run("mount", "--bind", *(["--read-only"] if read_only else []), source, target, host=self)

    def mount_disk(self, target, size):
        """Mounts an empty ext4 on this host only. Its file in memory and its loop device go away with the host."""
        script = 'mount -t tmpfs tmpfs "$0" && mkfs.ext4 -q "$0/image" "$1" && mount --mkdir -o loop "$0/image" "$2"'
        run("sh", "-c", script, temp_dir(), size, target, host=self, env={"PATH": SYSTEM_PATH})


class Network:
    """Hosts on a bridge, with no route to the machine's network, so that all ports are free.

    The hosts share one `/etc/hosts` and one `/etc/resolv.conf`, which names a server at `gateway.address`. The
    gateway holds the bridge and resolves none of the names, like the machine that runs containers.
    """

    PREFIX = "10.213.0"

    def __init__(self):
        files = temp_dir()
        self.hosts_file = files / "hosts"
        self.resolv_conf = files / "resolv.conf"
        self.gateway = Host("gateway", f"{self.PREFIX}.1")
        self.hosts_file.write_text("127.0.0.1 localhost\n")
        self.resolv_conf.write_text(f"nameserver {self.gateway.address}\n")
        self._numbers = itertools.count(2)
        # Without an address of its own, a bridge takes that of a port, and changes it when the port goes.
        bridge = "link add name br0 address 02:00:00:00:00:01 type bridge"
        self.gateway.ip(bridge, f"addr add {self.gateway.address}/24 dev br0", "link set br0 up")

    def host(self, name, *aliases, listed=True):
        """Adds a host; unless `listed` is false, its name and aliases are in `/etc/hosts`."""
        number = next(self._numbers)
        host = Host(name, f"{self.PREFIX}.{number}")
        self.gateway.ip(
            f"link add name veth{number} type veth peer name eth0 netns {host.pid}",
            f"link set veth{number} master br0 up",
        )
        host.ip(f"addr add {host.address}/24 dev eth0", "link set eth0 up")
        host.mount(self.hosts_file, "/etc/hosts")
        host.mount(self.resolv_conf, "/etc/resolv.conf")
        if listed:
            with self.hosts_file.open("a") as file:
                print(host.address, name, *aliases, file=file)
        return host


def _kcat(bootstrap, options):
    return [program("kcat"), "-b", bootstrap, "-m", "30", *options]


def _produce(bootstrap, topic, options):
    safe = ["-X", "enable.idempotence=true", "-X", "sticky.partitioning.linger.ms=0"]
    return [*_kcat(bootstrap, options), "-P", "-t", topic, *safe]


def produce(bootstrap, topic, records, host=None, options=()):
    """Writes records with acks=all, spread over the partitions. `options` are further arguments of kcat."""
    run(*_produce(bootstrap, topic, options), input="".join(f"{record}\n" for record in records), host=host)


def expect_records(bootstrap, topic, records, host=None, options=()):
    """Requires that the topic holds exactly these records, each once."""
    found = run(*_kcat(bootstrap, options), "-C", "-t", topic, "-o", "beginning", "-e", "-q", host=host).splitlines()
    missing = len(set(records) - set(found))
    check(sorted(found) == sorted(records), f"{topic} has {len(found)} records and lacks {missing} of {len(records)}")


def round_trip(bootstrap, topic, host=None, options=()):
    """Writes to an unused topic and reads it back; returns the records."""
    records = [f"{topic}-{number}" for number in range(100)]
    produce(bootstrap, topic, records, host, options)
    expect_records(bootstrap, topic, records, host, options)
    return records


class Producer:
    """One idempotent producer that writes to an unused topic until `finish`, while the caller restarts nodes."""

    def __init__(self, bootstrap, topic, host=None, options=()):
        self._target = (bootstrap, topic)
        self._client = (host, options)
        self._records = round_trip(bootstrap, topic, host, options)
        # Without -E, kcat exits on errors that the client recovers from, such as a lost connection.
        self._kcat = Process(f"the producer of {topic}", *_produce(bootstrap, topic, options), "-E", host=host)
        self._done = threading.Event()
        cleanup.callback(self._done.set)
        self._feeder = threading.Thread(target=self._feed, daemon=True)
        self._feeder.start()

    def _feed(self):
        with contextlib.suppress(BrokenPipeError), self._kcat.popen.stdin as pipe:
            while not self._done.wait(0.05):
                # kcat reads its input in blocks of 1 KiB, so shorter records would wait for later ones.
                record = f"{len(self._records):01024}"
                self._records.append(record)
                pipe.write(f"{record}\n".encode())
                pipe.flush()

    def finish(self):
        """Requires that every record was acknowledged and is stored exactly once; returns their number."""
        self._done.set()
        self._kcat.wait()
        self._feeder.join()
        check("Delivery failed" not in self._kcat.log.read_text(), "a record was not acknowledged")
        expect_records(*self._target, self._records, *self._client)
        return len(self._records)


def expect_watchdog(pid, address, host):
    """Freezes a node of a cluster, and requires that its watchdog closes a client's connection to `HOST:PORT`."""
    # The response to an ApiVersions request shows that the node has accepted the connection.
    request = r"printf '\0\0\0\12\0\22\0\0\0\0\0\1\0\0' >&3; head -c 1 <&3 | wc -c | grep -q 1"
    connect = f"set -e; exec 3<>/dev/tcp/{address.replace(':', '/')}; {request}"
    run("bash", "-c", f"{connect}; kill -STOP {pid}; cat <&3 >/dev/null; kill -CONT {pid}", host=host, timeout=60)
