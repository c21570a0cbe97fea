"""Tests the creation of in-memory files on builds of Python that lack os.memfd_create."""

from __future__ import annotations

import ctypes
import errno
import os
import sys
import types
import unittest
from unittest import mock

from llmos import _memfd


@unittest.skipUnless(sys.platform == "linux", "memfd_create is specific to Linux")
class MemfdTest(unittest.TestCase):
    def setUp(self) -> None:
        without_function = types.SimpleNamespace(fsencode=os.fsencode, strerror=os.strerror)
        patch = mock.patch.object(_memfd, "os", without_function)
        patch.start()
        self.addCleanup(patch.stop)

    def check_file(self) -> None:
        descriptor = _memfd.create_memfd("example")
        self.addCleanup(os.close, descriptor)
        self.assertEqual(os.readlink(f"/proc/self/fd/{descriptor}"), "/memfd:example (deleted)")
        self.assertFalse(os.get_inheritable(descriptor))

    def test_c_library_creates_the_file(self) -> None:
        self.check_file()

    def test_system_call_creates_the_file(self) -> None:
        old_libc = types.SimpleNamespace(syscall=ctypes.CDLL(None, use_errno=True).syscall)
        with mock.patch.object(ctypes, "CDLL", return_value=old_libc):
            self.check_file()

    def test_failure_raises_os_error(self) -> None:
        with self.assertRaises(OSError) as raised:
            _memfd.create_memfd("x" * 1000)
        self.assertEqual(raised.exception.errno, errno.EINVAL)


if __name__ == "__main__":
    unittest.main()
