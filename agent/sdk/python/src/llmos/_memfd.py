"""Creates anonymous in-memory files, also on builds of Python that lack `os.memfd_create`."""

from __future__ import annotations

import ctypes
import errno
import os
import platform

_MFD_CLOEXEC = 1
# The number of the system call, by machine and pointer size. glibc has a wrapper only since 2.27.
_SYSCALL_NUMBERS = {("x86_64", 8): 319, ("aarch64", 8): 279, ("ppc64le", 8): 360}


def create_memfd(name: str) -> int:
    """Create an empty in-memory file, and return a descriptor that is closed on exec.

    Python omits `os.memfd_create` if it was built against an old C library, as conda-forge's Python is.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    libc = ctypes.CDLL(None, use_errno=True)
    number = _SYSCALL_NUMBERS.get((platform.machine(), ctypes.sizeof(ctypes.c_void_p)))
    if hasattr(libc, "memfd_create"):
        descriptor = int(libc.memfd_create(os.fsencode(name), _MFD_CLOEXEC))
    elif number is not None:
        descriptor = int(libc.syscall(ctypes.c_long(number), os.fsencode(name), ctypes.c_long(_MFD_CLOEXEC)))
    else:
        raise OSError(errno.ENOSYS, "cannot create shared memory: Python and the C library lack memfd_create; use glibc 2.27 or later")
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"cannot create shared memory with memfd_create: {os.strerror(code)}")
    return descriptor
