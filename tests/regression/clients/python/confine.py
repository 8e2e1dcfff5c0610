"""confine.py OPEN BLOCKED COMMAND...: runs a command in a network namespace that reaches only some loopback addresses.

OPEN and BLOCKED are lists of HOST:PORT, separated by commas. The namespace has no interface but its own loopback. A
process that stays outside relays connections to the OPEN addresses. It closes a connection to a BLOCKED address and
prints "blocked a connection", because a client that tries a broker and then returns to the proxy would go unnoticed.

The command keeps the process id of this script, and the relay ends with it. No privileges are needed.
"""

import contextlib
import ctypes
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

CLONE_NEWUSER = 0x10000000
CLONE_NEWNET = 0x40000000
PR_SET_PDEATHSIG = 1
LIBC = ctypes.CDLL(None, use_errno=True)


def parse_addresses(text):
    return [(host, int(port)) for host, port in (address.split(":") for address in text.split(","))]


def enter_namespace():
    user = os.getuid()
    if LIBC.unshare(CLONE_NEWUSER | CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a user and network namespace")
    Path("/proc/self/uid_map").write_text(f"0 {user} 1")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def relay_connection(inside, address):
    with contextlib.suppress(OSError), inside, socket.create_connection(address) as outside:
        peers = {inside: outside, outside: inside}
        for peer in peers:
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            for source in select.select(list(peers), [], [])[0]:
                data = source.recv(65536)
                if not data:
                    return
                peers[source].sendall(data)


def serve_listeners(channel, open_addresses):
    """A socket stays in the namespace in which it was created, so these listeners accept the command's connections."""
    descriptors = socket.recv_fds(channel, 1, 64)[1]
    listeners = [socket.socket(fileno=descriptor) for descriptor in descriptors]
    while True:
        for ready in select.select([*listeners, channel], [], [])[0]:
            if ready is channel:
                return
            connection = ready.accept()[0]
            address = ready.getsockname()
            if address in open_addresses:
                threading.Thread(target=relay_connection, args=(connection, address), daemon=True).start()
            else:
                print(f"blocked a connection to {address}", flush=True)
                connection.close()


def main():
    open_addresses = set(parse_addresses(sys.argv[1]))
    blocked_addresses = set(parse_addresses(sys.argv[2]))
    assert open_addresses.isdisjoint(blocked_addresses), "an address is both open and blocked"

    inside, outside = socket.socketpair()
    if os.fork() == 0:
        inside.close()
        serve_listeners(outside, open_addresses)
        return

    enter_namespace()
    listeners = [socket.create_server(address) for address in open_addresses | blocked_addresses]
    socket.send_fds(inside, [b"."], [listener.fileno() for listener in listeners])
    # The relay sees this socket close when the command exits.
    inside.set_inheritable(True)
    # If the test is killed, the command would wait for its brokers for ever.
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    os.execvp(sys.argv[3], sys.argv[3:])


main()
