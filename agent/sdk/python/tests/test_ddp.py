"""Tests the DistributedDataParallel hook with real rank processes. See test_collective.py for the
setup.
"""

from __future__ import annotations

import os
import tempfile
import unittest

from test_collective import run_ranks

TRAINING_SCRIPT = """
import torch, torch.distributed as dist, llmos, llmos.torch
from llmos import collective
from torch.nn.parallel import DistributedDataParallel
rank, world = llmos.rank(), llmos.world_size()
torch.set_num_threads(1)
dist.init_process_group("gloo", store=dist.FileStore(STORE, world), rank=rank, world_size=world)

def train(compress, dtype=torch.float32, **how):
    torch.manual_seed(1)
    model = torch.nn.Sequential(*(torch.nn.Linear(64, 64, dtype=dtype) for _ in range(6)))
    parallel = DistributedDataParallel(model, bucket_cap_mb=0.04, **how)
    if compress:
        parallel.register_comm_hook(None, llmos.torch.ddp_hook(compress))
    optimizer = torch.optim.SGD(parallel.parameters(), lr=0.1)
    torch.manual_seed(2 + rank)
    for _ in range(4):  # DDP rebuilds its gradient buckets after the first step
        optimizer.zero_grad()
        parallel(torch.randn(4, 64, dtype=dtype)).square().mean().backward()
        optimizer.step()
    return torch.cat([p.detach().float().flatten() for p in model.parameters()])

want = train(None)
for how in ({}, {"gradient_as_bucket_view": True}):
    got = train("none", **how)
    assert torch.allclose(got, want, atol=1e-6), (got - want).abs().max()
    whole = collective.all_gather(got)
    assert all(torch.equal(part, got) for part in whole), "the model parameters differ between ranks"
# The hook passes float64 gradients to PyTorch's all-reduce, because the hub sums in float32.
assert torch.allclose(train("none", torch.float64), train(None, torch.float64), atol=1e-12)

def fail_to_share(tensor):
    raise RuntimeError("/dev/shm is full")

# If a bucket cannot move to shared memory, the hook must copy the gradients instead.
share_memory, torch.Tensor.share_memory_ = torch.Tensor.share_memory_, fail_to_share
assert torch.allclose(train("none"), want, atol=1e-6)
torch.Tensor.share_memory_ = share_memory
shared_tensor = torch.zeros(3, 4)
view = shared_tensor[1]
collective.all_reduce(collective.share(shared_tensor).add_(1))
assert view.tolist() == [world] * 4

x = torch.full((5,), float(rank), dtype=torch.float16)
assert collective.all_reduce(x, op="mean").tolist() == [(world - 1) / 2] * 5
assert collective.broadcast(torch.tensor([rank, 7], dtype=torch.int64), root=1).tolist() == [1, 7]
dist.destroy_process_group()  # otherwise, PyTorch's threads can use freed objects at exit
print("well")
"""


MISSING_BINARY_SCRIPT = """
import os, torch, torch.distributed as dist, llmos, llmos.torch
os.environ["LLMOS_PROGRAM"] = "/nowhere/llmos"
dist.init_process_group("gloo", store=dist.FileStore(STORE, llmos.world_size()), rank=llmos.rank(), world_size=llmos.world_size())
torch.manual_seed(1)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(3, 1))
model.register_comm_hook(None, llmos.torch.ddp_hook("int8"))
for _ in range(3):
    model.zero_grad()
    model(torch.full((1, 3), float(llmos.rank()))).sum().backward()
    assert model.module.weight.grad.tolist() == [[0.5] * 3], model.module.weight.grad
dist.destroy_process_group()  # otherwise, PyTorch's threads can use freed objects at exit
print("well")
"""


@unittest.skipUnless(os.environ.get("LLMOS_PROGRAM"), "LLMOS_PROGRAM is not set")
class DDPHookTest(unittest.TestCase):
    def setUp(self) -> None:
        try:
            import torch  # noqa: F401
        except ImportError:
            self.skipTest("torch is not installed")

    def run_two_ranks(self, script: str) -> str:
        """Run a script on two ranks, check that both succeed, and return the output of rank 0."""
        with tempfile.TemporaryDirectory() as directory:
            results = run_ranks(script.replace("STORE", repr(directory + "/store")), 2)
        for code, out in results:
            self.assertEqual(code, 0, out)
            self.assertTrue(out.endswith("well\n"), out)
        return results[0][1]

    def test_one_host_sums_in_shared_memory(self) -> None:
        self.assertIn("summing gradients in this host's shared memory, without compression", self.run_two_ranks(TRAINING_SCRIPT))

    def test_missing_binary_falls_back_to_torch(self) -> None:
        output = self.run_two_ranks(MISSING_BINARY_SCRIPT)
        self.assertIn("using PyTorch's all-reduce for gradients, without compression: rank 0 cannot find the llmos binary", output)


if __name__ == "__main__":
    unittest.main()
