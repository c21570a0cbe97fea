"""Tests collective operations with real rank processes and a real collective hub.

The tests need NumPy, and the llmos binary in LLMOS_PROGRAM.
TestPythonCollectivesRunAcrossLocalRanks in sdk_test.go sets that variable and runs the tests.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import unittest
from typing import List, Tuple

ALL_OPERATIONS_SCRIPT = """
import numpy, llmos, llmos.collective as c
rank, world = llmos.rank(), llmos.world_size()
for n in (1, 1000, 3_000_001):
    x = numpy.arange(n, dtype="f4") % 1000 + rank
    got = c.all_reduce(x)
    want = (numpy.arange(n, dtype="f4") % 1000) * world + sum(range(world))
    assert got is x and (x == want).all(), (n, x, want)
shared_array = numpy.frombuffer(c.shared(6), "f4")
shared_array[:] = rank
assert (c.all_reduce(shared_array, op="mean") == (world - 1) / 2).all()
del shared_array  # a later buffer can reuse this address, and the hub must then use the new memory
for _ in range(50):
    y = numpy.frombuffer(c.shared(300_000), "f4")
    y[:] = 1
    assert (c.all_reduce(y) == world).all()
assert len(c.join()._memories) < 5
assert (c.all_reduce(numpy.ones((2, 3), "f4").T) == world).all()
assert (c.all_reduce(numpy.ones(5, "f2")) == world).all()
assert c.broadcast(numpy.full(7, rank, "i8"), root=1).tolist() == [1] * 7
assert c.broadcast(numpy.full(3, rank, "u1"), root=2).tolist() == [2] * 3
assert [p.tolist() for p in c.all_gather(numpy.full(3, rank, "u1"))] == [[r] * 3 for r in range(world)]
part = c.reduce_scatter(numpy.arange(4 * world, dtype="f4").reshape(2 * world, 2))
assert (part == world * numpy.arange(4 * world).reshape(2 * world, 2)[2 * rank:2 * rank + 2]).all(), part
c.barrier()
print("well")
"""

DYING_RANK_SCRIPT = """
import os, signal, numpy, llmos, llmos.collective as c
x = numpy.ones(100_000, "f4")
try:
    for step in range(100):
        if step == 5 and llmos.rank() == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        c.all_reduce(x)
except c.RankError as error:
    print(error.rank, error)
"""


def run_ranks(script: str, world: int) -> List[Tuple[int, str]]:
    """Run a script as `world` ranks on one host, and return each rank's exit code and output."""
    with tempfile.NamedTemporaryFile("w") as key, contextlib.ExitStack() as running:
        key.write(os.urandom(32).hex())
        key.flush()
        started = []
        for rank in range(world):
            task_env = {"RANK": rank, "LOCAL_RANK": 0, "WORLD_SIZE": world, "LOCAL_WORLD_SIZE": 1, "LLMOS_LOCAL_RANK": rank,
                     "LLMOS_LOCAL_WORLD_SIZE": world, "LLMOS_EPOCH": 1, "MASTER_PORT": 1}
            environment = {**os.environ, **{name: str(value) for name, value in task_env.items()},
                           "LLMOS_JOB_ID": "sdk-1", "MASTER_ADDR": "127.0.0.1", "LLMOS_ATTEMPT_KEY_FILE": key.name}
            started.append(running.enter_context(subprocess.Popen(
                [sys.executable, "-c", script], env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)))
            running.callback(started[-1].kill)  # after a timeout, Popen would otherwise wait for the rank without a limit
        return [(process.wait(), out) for process, out in [(process, process.communicate(timeout=120)[0]) for process in started]]


@unittest.skipUnless(os.environ.get("LLMOS_PROGRAM"), "LLMOS_PROGRAM is not set")
class CollectiveTest(unittest.TestCase):
    def setUp(self) -> None:
        try:
            import numpy  # noqa: F401
        except ImportError:
            self.skipTest("numpy is not installed")

    def test_operations_on_numpy_arrays(self) -> None:
        for code, out in run_ranks(ALL_OPERATIONS_SCRIPT, 3):
            self.assertEqual((code, out), (0, "well\n"))

    def test_dead_rank_is_named(self) -> None:
        first, dead, last = run_ranks(DYING_RANK_SCRIPT, 3)
        self.assertEqual(dead[0], -signal.SIGKILL)
        for _, out in (first, last):
            self.assertIn("1 rank 1 of job sdk-1 (epoch 1) closed its connection during collective 5\n", out)


if __name__ == "__main__":
    unittest.main()
