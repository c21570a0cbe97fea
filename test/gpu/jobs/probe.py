"""Checks what a task can access: probe.py MODE [ARGUMENT...]. Only the standard library is needed.

files ID=PATH... PATH...    the device files of GPUs, and shared device files
mig LIBRARY ID=PARENT...    the isolation of a MIG slice
syscalls                    the system calls that NCCL, vLLM and PyTorch need
offer, take                 two roles on one host that share a file descriptor
connect                     a connection between two ranks
"""

import ctypes
import errno
import functools
import glob
import mmap
import os
import platform
import socket
import subprocess
import sys
import time
from typing import Callable, TypeVar

from verdicts import Skip, check, end, require

T = TypeVar("T")
TIMEOUT = 60
SYSCALLS = {  # numbers on x86-64 and arm64
    "get_mempolicy": (239, 236),
    "set_mempolicy": (238, 237),
    "mbind": (237, 235),
    "memfd_create": (319, 279),
    "pidfd_open": (434, 434),
    "pidfd_getfd": (438, 438),
}
PR_SET_PTRACER = 0x59616D61
libc = ctypes.CDLL(None, use_errno=True)
allocated = os.environ.get("LLMOS_DEVICES", "").split(",")


def can_open(path: str, flags: int = os.O_RDWR) -> bool:
    try:
        os.close(os.open(path, flags))
    except OSError:
        return False
    return True


def files(arguments: list[str]) -> None:
    gpus = dict(a.split("=") for a in arguments if "=" in a)

    def expect(paths: list[str], allowed: bool, absent: str) -> None:
        if not paths:
            raise Skip(absent)
        wrong = [p for p in paths if can_open(p) != allowed]
        require(not wrong, f"the task {'cannot' if allowed else 'can'} open {', '.join(wrong)}")

    own = [path for gpu, path in gpus.items() if gpu in allocated]
    others = [path for gpu, path in gpus.items() if gpu not in allocated]
    shared = [a for a in arguments if "=" not in a]
    check("a task can open the device file of its GPU", lambda: expect(own, True, "the GPU has no device file"))
    check("a task cannot open the device files of other GPUs", lambda: expect(others, False, "no other GPU has a device file"))
    names = ", ".join(sorted({os.path.basename(p).rstrip("0123456789") for p in shared}))
    check(f"a task can open the shared device files ({names or 'none'})", lambda: expect(shared, True, "the host has no such files"))


def mig(arguments: list[str]) -> None:
    library, parents = arguments[0], dict(a.split("=") for a in arguments[1:])
    own = allocated[0]
    siblings = [s for s, parent in parents.items() if s != own and parent == parents[own]]

    def allocate(mig_slice: str) -> "subprocess.CompletedProcess[str]":
        command = [sys.executable, os.path.join(os.path.dirname(__file__), "hold.py"), library, "1e8", "0"]
        return subprocess.run(command, env={**os.environ, "CUDA_VISIBLE_DEVICES": mig_slice}, capture_output=True, text=True, timeout=TIMEOUT)

    first = allocate(own)

    def other_slice() -> None:
        if first.returncode or not siblings:
            raise Skip("CUDA does not work on the task's slice" if siblings else "the task's GPU has only one slice")
        require(allocate(siblings[0]).returncode, f"CUDA allocated memory on {siblings[0]}")

    def capability_files() -> None:
        minors = []
        for pattern in ("gi*/access", "gi*/ci*/access"):
            for path in glob.glob("/proc/driver/nvidia/capabilities/gpu*/mig/" + pattern):
                with open(path) as file:
                    minors += [line.split()[1] for line in file if line.startswith("DeviceFileMinor:")]
        if not minors:
            raise Skip("the driver lists no capability files")
        opened = [m for m in minors if can_open(f"/dev/nvidia-caps/nvidia-cap{m}", os.O_RDONLY)]
        require(len(opened) == 2, f"the task can open {len(opened)} of {len(minors)} files")

    check("a task allocates memory on its MIG slice", lambda: require(first.returncode == 0, first.stderr))
    check("a task cannot use another slice of its GPU", other_slice)
    check("a task can open only the two capability files of its slice", capability_files)


def syscall(name: str, *arguments: int) -> int:
    if platform.machine() not in ("x86_64", "aarch64"):
        raise Skip(f"the system call numbers of {platform.machine()} are not known")
    result = int(libc.syscall(*map(ctypes.c_long, (SYSCALLS[name][platform.machine() == "aarch64"], *arguments))))
    if result >= 0:
        return result
    code = ctypes.get_errno()
    # A seccomp profile can also return ENOSYS, so the kernel's support is checked separately.
    release = tuple(int(n) for n in platform.release().replace("-", ".").split(".")[:2])
    if code == errno.ENOSYS and not (release >= (5, 6) if name.startswith("pidfd") else os.path.exists("/proc/self/numa_maps")):
        raise Skip(f"the kernel does not support {name}")
    raise OSError(code, f"{name}: {os.strerror(code)}")


def copy_descriptor(pid: int, fd: int) -> int:
    return syscall("pidfd_getfd", syscall("pidfd_open", pid, 0), fd, 0)


def syscalls(_: list[str]) -> None:
    page = mmap.mmap(-1, mmap.PAGESIZE)
    address = ctypes.addressof(ctypes.c_char.from_buffer(page))
    for name, arguments in (("get_mempolicy", (0, 0, 0, 0, 0)), ("set_mempolicy", (0, 0, 0)), ("mbind", (address, mmap.PAGESIZE, 0, 0, 0, 0))):
        check(f"a container can call {name}", functools.partial(syscall, name, *arguments))
    check("a container can call pidfd_getfd", lambda: copy_descriptor(os.getpid(), 1))


def retry(connect: Callable[[], T]) -> T:
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return connect()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def peer_socket() -> str:
    os.chdir(os.environ["TMPDIR"])  # The absolute path can exceed the limit for socket addresses.
    return "peer.sock"


def offer(_: list[str]) -> None:
    libc.prctl(PR_SET_PTRACER, ctypes.c_long(-1), 0, 0, 0)  # The Yama module requires this consent.
    name = ctypes.create_string_buffer(b"tensor")
    fd = syscall("memfd_create", ctypes.addressof(name), 0)  # Some builds of Python lack os.memfd_create.
    os.write(fd, b"weights")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(peer_socket())
        listener.listen()
        connection = listener.accept()[0]
        connection.sendall(f"{os.getpid()} {fd} {','.join(allocated)}\n".encode())
        connection.recv(1)  # waits until the other role has finished


def take(_: list[str]) -> None:
    connection = socket.socket(socket.AF_UNIX)
    retry(lambda: connection.connect(peer_socket()))
    pid, fd, gpus = connection.makefile().readline().split()

    def separate_gpus() -> None:
        if allocated == [""]:
            raise Skip("the host has one GPU")
        require(not set(gpus.split(",")) & set(allocated), f"both roles have {gpus}")

    check("two roles connect through a socket in TMPDIR", connection.getpeername)
    check("the roles have separate GPUs", separate_gpus)
    check(
        "a role can copy a file descriptor of the trainer, as PyTorch does to share a tensor",
        lambda: require(os.pread(copy_descriptor(int(pid), int(fd)), 7, 0) == b"weights", "the descriptor refers to another file"),
    )


def connect(_: list[str]) -> None:
    print("on node", os.environ["LLMOS_NODE_NAME"], flush=True)
    address = (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
    if os.environ["RANK"] == "0":
        with socket.create_server(address, family=socket.AF_INET6 if ":" in address[0] else socket.AF_INET) as listener:
            listener.accept()[0].sendall(b"1")
    else:
        require(retry(lambda: socket.create_connection(address, TIMEOUT)).recv(1) == b"1", "rank 0 closed the connection")


if __name__ == "__main__":
    socket.setdefaulttimeout(TIMEOUT)
    {mode.__name__: mode for mode in (files, mig, syscalls, offer, take, connect)}[sys.argv[1]](sys.argv[2:])
    if sys.argv[1] != "offer":  # The role that runs take reports the results.
        end()
