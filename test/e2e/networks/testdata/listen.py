"""Listens where NCCL would listen in this process, and reports that in a file: listen.py PREFIX.

The rules are those of ncclFindInterfaces in NCCL's src/misc/socket.cc. They are written apart from
agent/tasknet, so that each checks the other.
"""

import ctypes
import json
import os
import pwd
import signal
import socket
import sys

IFF_RUNNING = 0x40


class Ifaddrs(ctypes.Structure):
    """The first fields of struct ifaddrs."""

    _fields_ = (("next", ctypes.c_void_p), ("name", ctypes.c_char_p), ("flags", ctypes.c_uint), ("addr", ctypes.c_void_p))


def read_settings():
    settings = dict(os.environ)
    own = os.environ.get("NCCL_CONF_FILE")
    for path in (own or pwd.getpwuid(os.getuid()).pw_dir + "/.nccl.conf", "/etc/nccl.conf"):
        if os.access(path, os.R_OK):
            with open(path) as file:
                for line in file:
                    name, _, value = line.rstrip("\n").partition("=")
                    settings.setdefault(name, value)
    return settings


def list_addresses():
    at = ctypes.c_void_p()
    ctypes.CDLL(None).getifaddrs(ctypes.byref(at))
    at = at.value
    while at:
        entry = Ifaddrs.from_address(at)
        at = entry.next
        family = ctypes.c_ushort.from_address(entry.addr).value if entry.addr else 0
        if family in (socket.AF_INET, socket.AF_INET6) and entry.flags & IFF_RUNNING:
            offset, size = (4, 4) if family == socket.AF_INET else (8, 16)
            yield entry.name.decode(), socket.AddressFamily(family), socket.inet_ntop(family, ctypes.string_at(entry.addr + offset, size))


def select(pattern, wanted_family):
    is_exclusion = pattern.startswith("^")
    is_exact = pattern.lstrip("^").startswith("=")
    words = [word.partition(":")[0] for word in pattern.lstrip("^=").split(",")]
    found = {}
    for name, family, address in list_addresses():
        is_listed = any(name == word if is_exact else name.startswith(word) for word in words)
        if is_listed != is_exclusion and address != "::1" and wanted_family in (None, family.name):
            found.setdefault(name, (family, address))
    return list(found.values())


def listen(prefix):
    settings = read_settings()
    patterns = [settings["NCCL_SOCKET_IFNAME"]] if settings.get("NCCL_SOCKET_IFNAME") else ["ib", "^docker,lo,virbr", "docker", "lo"]
    selected = next(filter(None, (select(pattern, settings.get("NCCL_SOCKET_FAMILY")) for pattern in patterns)), [])
    servers = [socket.create_server((address, 0), family=family) for family, address in selected]
    report = {
        "Node": os.environ["LLMOS_NODE_NAME"],
        "HostID": settings.get("NCCL_HOSTID", ""),
        "ConfFile": os.environ.get("NCCL_CONF_FILE", ""),
        "Listeners": [{"IP": s.getsockname()[0], "Port": s.getsockname()[1]} for s in servers],
    }
    path = f"{prefix}-{report['Node']}"
    with open(path + ".new", "w") as file:
        json.dump(report, file)
    os.rename(path + ".new", path + ".json")
    signal.pause()


if __name__ == "__main__":
    listen(sys.argv[1])
