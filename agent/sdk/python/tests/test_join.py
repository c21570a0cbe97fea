"""Tests how long a rank waits for the collective hub, with a simulated clock and no hub."""

from __future__ import annotations

import itertools
import os
import shutil
import sys
import tempfile
import threading
import types
import unittest
from datetime import timedelta
from unittest import mock

from llmos import _hub, _task

if sys.platform == "linux":
    from llmos import collective


@unittest.skipUnless(sys.platform == "linux", "llmos.collective is supported only on Linux")
class JoinTest(unittest.TestCase):
    def setUp(self) -> None:
        descriptor, key_path = tempfile.mkstemp()
        self.addCleanup(os.remove, key_path)
        with open(descriptor, "w") as file:
            file.write(os.urandom(32).hex())
        environment = {"RANK": "1", "WORLD_SIZE": "2", "LOCAL_RANK": "0", "LLMOS_LOCAL_RANK": "1", "LLMOS_LOCAL_WORLD_SIZE": "2",
                       "LLMOS_ATTEMPT_KEY_FILE": key_path, "LLMOS_LOST_AFTER_MS": ""}
        patch = mock.patch.dict(os.environ, environment)
        patch.start()
        self.addCleanup(patch.stop)
        _task.clear_cached_task()
        self.addCleanup(_task.clear_cached_task)

    def check_timeout(self, seconds: int, **arguments: float) -> None:
        """Check that join gives up at the first reading after `seconds`, of a clock that advances by 500 seconds."""
        clock = types.SimpleNamespace(monotonic=itertools.count(0, 500).__next__)
        with mock.patch.object(_hub, "time", clock), self.assertRaises(collective.RankError) as raised:
            collective.join(None, **arguments)
        self.assertEqual(str(raised.exception), f"the first rank on this host did not start the collective hub within {seconds} seconds; "
                                                "to wait longer, call llmos.collective.join(patience_s=...) on every rank")

    def test_default_patience(self) -> None:
        self.check_timeout(2000)

    def test_lost_after_extends_the_default(self) -> None:
        os.environ["LLMOS_LOST_AFTER_MS"] = "3600000"
        self.check_timeout(5500)
        self.check_timeout(1000, patience_s=700)

    def test_store_timeout_extends_the_default(self) -> None:
        for timeout_s, want in ((300, 1800), (7200, 7200)):
            store = mock.Mock(timeout=timedelta(seconds=timeout_s))
            self.assertEqual(collective._default_patience_s(store), want)

    def test_exit_of_the_hub_ends_the_wait(self) -> None:
        os.environ.update(RANK="0", LLMOS_LOCAL_RANK="0", LLMOS_PROGRAM=str(shutil.which("false")))
        with self.assertRaises(collective.RankError) as raised:
            collective.join()
        self.assertEqual(str(raised.exception), "the collective hub process exited with code 1; see this rank's log")

    def test_interrupt_ends_the_wait(self) -> None:
        waiting = threading.Event()

        def read_clock() -> float:
            waiting.set()
            return 0.0

        def interrupt() -> None:
            waiting.wait()
            collective.interrupt()

        threading.Thread(target=interrupt, daemon=True).start()
        clock = types.SimpleNamespace(monotonic=read_clock)
        with mock.patch.object(_hub, "time", clock), self.assertRaises(collective.RankError) as raised:
            collective.join()
        self.assertEqual(str(raised.exception), "this rank was interrupted while it waited for the other ranks")


if __name__ == "__main__":
    unittest.main()
