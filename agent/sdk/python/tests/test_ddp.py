"""The communication hook of DistributedDataParallel, in real processes; see test_collective."""

from __future__ import annotations

import os
import tempfile
import unittest

from test_collective import ranks

TRAINING = """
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
    for _ in range(4):  # the first step makes the buckets anew
        optimizer.zero_grad()
        parallel(torch.randn(4, 64, dtype=dtype)).square().mean().backward()
        optimizer.step()
    return torch.cat([p.detach().float().flatten() for p in model.parameters()])

want = train(None)
for how in ({}, {"gradient_as_bucket_view": True}):
    got = train("none", **how)
    assert torch.allclose(got, want, atol=1e-6), (got - want).abs().max()
    whole = collective.all_gather(got)
    assert all(torch.equal(part, got) for part in whole), "the replicas have drifted apart"
assert torch.allclose(train("none", torch.float64), train(None, torch.float64), atol=1e-12)  # torch's own sum: ours would lose half of it

def full(tensor):
    raise RuntimeError("/dev/shm is full")

move, torch.Tensor.share_memory_ = torch.Tensor.share_memory_, full  # gradients are copied then
assert torch.allclose(train("none"), want, atol=1e-6)
torch.Tensor.share_memory_ = move
lying = torch.zeros(3, 4)
view = lying[1]
collective.all_reduce(collective.share(lying).add_(1))
assert view.tolist() == [world] * 4

x = torch.full((5,), float(rank), dtype=torch.float16)
assert collective.all_reduce(x, op="mean").tolist() == [(world - 1) / 2] * 5
assert collective.broadcast(torch.tensor([rank, 7], dtype=torch.int64), root=1).tolist() == [1, 7]
dist.destroy_process_group()  # else its threads may outlive what they use
print("well")
"""


WITHOUT_PROGRAM = """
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
dist.destroy_process_group()  # else its threads may outlive what they use
print("well")
"""


@unittest.skipUnless(os.environ.get("LLMOS_PROGRAM"), "LLMOS_PROGRAM is not set")
class Hook(unittest.TestCase):
    def setUp(self) -> None:
        try:
            import torch  # noqa: F401
        except ImportError:
            self.skipTest("torch is not installed")

    def run_ranks(self, program: str) -> str:
        """Runs two ranks, which must be well, and gives what rank 0 said."""
        with tempfile.TemporaryDirectory() as folder:
            said = ranks(program.replace("STORE", repr(folder + "/store")), 2)
        for code, out in said:
            self.assertEqual(code, 0, out)
            self.assertTrue(out.endswith("well\n"), out)
        return said[0][1]

    def test_one_host(self) -> None:
        self.assertIn("summing gradients in this host's shared memory, without compression", self.run_ranks(TRAINING))

    def test_without_the_program_torch_sums(self) -> None:
        self.assertIn("using PyTorch's all-reduce for gradients, without compression: rank 0 cannot find the llmos binary", self.run_ranks(WITHOUT_PROGRAM))


if __name__ == "__main__":
    unittest.main()
