#!/usr/bin/python3
"""Runs $WRAPPED_PROGRAM under a seccomp filter that denies access to other processes, as container runtimes do."""

import ctypes
import errno
import os
import platform
import struct
import sys

PIDFD_GETFD = 438
PTRACE = {"x86_64": 101, "aarch64": 117}[platform.machine()]
LOAD_SYSCALL, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, DENY = 0x7FFF0000, 0x00050000 | errno.EPERM
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, MODE_FILTER = 22, 38, 2

rules = [
    (LOAD_SYSCALL, 0, 0, 0),
    (JUMP_IF_EQUAL, 2, 0, PIDFD_GETFD),
    (JUMP_IF_EQUAL, 1, 0, PTRACE),
    (RETURN, 0, 0, ALLOW),
    (RETURN, 0, 0, DENY),
]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
program = ctypes.create_string_buffer(struct.pack("HP", len(rules), ctypes.addressof(code)))
libc = ctypes.CDLL(None, use_errno=True)
libc.prctl.argtypes = [ctypes.c_int] + [ctypes.c_ulong] * 4
if libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or libc.prctl(PR_SET_SECCOMP, MODE_FILTER, ctypes.addressof(program), 0, 0):
    sys.exit(f"cannot install the filter: {os.strerror(ctypes.get_errno())}")
if libc.syscall(PIDFD_GETFD, -1, 0, 0) != -1 or ctypes.get_errno() != errno.EPERM:
    sys.exit("the filter does not deny pidfd_getfd")

wrapped = os.environ["WRAPPED_PROGRAM"]
os.execv(wrapped, [wrapped, *sys.argv[1:]])
