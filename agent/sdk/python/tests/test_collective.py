"""Collectives of real processes, by the hub of the llmos program. They need that program
(LLMOS_PROGRAM) and numpy or torch; TestPythonCollectivesRunAcrossLocalRanks in sdk_test.go runs them with all three."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import unittest
from typing import List, Tuple

ORDINARY = """
import numpy, llmos, llmos.collective as c
rank, world = llmos.rank(), llmos.world_size()
for n in (1, 1000, 3_000_001):
    x = numpy.arange(n, dtype="f4") % 1000 + rank
    got = c.all_reduce(x)
    want = (numpy.arange(n, dtype="f4") % 1000) * world + sum(range(world))
    assert got is x and (x == want).all(), (n, x, want)
lying = numpy.frombuffer(c.shared(6), "f4")
lying[:] = rank
assert (c.all_reduce(lying, op="mean") == (world - 1) / 2).all()
del lying  # its address may be given to others: their sums must not go there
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

DYING = """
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


def ranks(program: str, world: int) -> List[Tuple[int, str]]:
    """Runs a program as the ranks of one host and gives their exit codes and output."""
    with tempfile.NamedTemporaryFile("w") as key, contextlib.ExitStack() as running:
        key.write(os.urandom(32).hex())
        key.flush()
        started = []
        for rank in range(world):
            place = {"RANK": rank, "LOCAL_RANK": 0, "WORLD_SIZE": world, "LOCAL_WORLD_SIZE": 1, "LLMOS_LOCAL_RANK": rank,
                     "LLMOS_LOCAL_WORLD_SIZE": world, "LLMOS_EPOCH": 1, "MASTER_PORT": 1}
            environment = {**os.environ, **{name: str(value) for name, value in place.items()},
                           "LLMOS_JOB_ID": "sdk-1", "MASTER_ADDR": "127.0.0.1", "LLMOS_ATTEMPT_KEY_FILE": key.name}
            started.append(running.enter_context(subprocess.Popen(
                [sys.executable, "-c", program], env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)))
        return [(one.wait(), out) for one, out in [(one, one.communicate(timeout=120)[0]) for one in started]]


@unittest.skipUnless(os.environ.get("LLMOS_PROGRAM"), "LLMOS_PROGRAM is not set")
class Collectives(unittest.TestCase):
    def setUp(self) -> None:
        try:
            import numpy  # noqa: F401
        except ImportError:
            self.skipTest("numpy is not installed")

    def test_numpy(self) -> None:
        for code, out in ranks(ORDINARY, 3):
            self.assertEqual((code, out), (0, "well\n"))

    def test_dead_rank_is_named(self) -> None:
        first, dead, last = ranks(DYING, 3)
        self.assertEqual(dead[0], -signal.SIGKILL)
        for _, out in (first, last):
            self.assertIn("1 rank 1 of job sdk-1 (epoch 1) closed its connection during collective 5\n", out)


if __name__ == "__main__":
    unittest.main()
