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

SETUP_SCRIPT = """
import gc, os, torch, torch.distributed as dist, llmos, llmos.torch
from torch.nn.parallel import DistributedDataParallel
rank, world = llmos.rank(), llmos.world_size()
torch.set_num_threads(1)
dist.init_process_group("gloo", store=dist.FileStore(STORE, world), rank=rank, world_size=world)

def wrap(module, group=None, state=None):
    model = DistributedDataParallel(module, process_group=group)
    model.register_comm_hook(state, llmos.torch.ddp_hook())
    return model

def gradient(model):
    for _ in range(2):  # DDP rebuilds its gradient buckets after the first step
        model.zero_grad()
        model(torch.full((1, 1), 10.0**rank)).sum().backward()
    return model.module.weight.grad.item()

def check_error(want, function, *arguments, **options):
    try:
        function(*arguments, **options)
    except (TypeError, ValueError, RuntimeError) as error:  # PyTorch can wrap the error of a hook
        assert want in str(error), error
    else:
        raise AssertionError(f"no error, want {want}")
"""

GROUPS_SCRIPT = """
def linear():
    return torch.nn.Linear(1, 1, bias=False)

group = [dist.new_group([0, 1]), dist.new_group([2])][rank // 2]
mean = [5.5, 5.5, 100.0][rank]
for state in (group, None, "unrelated state"):
    assert gradient(wrap(linear(), group, state)) == mean, state
assert abs(gradient(wrap(linear(), dist.new_group([0, 1, 2]))) - 37) < 1e-4

earlier = wrap(linear(), dist.new_group([0, 1, 2]))
assert abs(gradient(wrap(earlier.module)) - 37) < 1e-4

frozen = wrap(linear(), group)
gc.freeze()
assert gradient(frozen) == mean

hint = "; pass the model's group as the state, as in model.register_comm_hook(model.process_group, llmos.torch.ddp_hook())"
mismatch = "the hook's state is a process group with other ranks than the model's group" + hint
check_error(mismatch, gradient, wrap(linear(), group, dist.group.WORLD))
check_error(mismatch, gradient, wrap(linear(), None, group))
other = wrap(linear())
check_error("the gradients can belong to several models with different process groups" + hint, gradient, wrap(other.module, group))

reused = llmos.torch.ddp_hook()
first = torch.nn.parallel.DistributedDataParallel(linear())
first.register_comm_hook(None, reused)
assert abs(gradient(first) - 37) < 1e-4
second = torch.nn.parallel.DistributedDataParallel(first.module, process_group=group)
second.register_comm_hook(None, reused)
check_error("the gradients can belong to several models with different process groups", gradient, second)

# The default group of a script that starts its own workers differs from the ranks of the job.
os.environ.update(RANK="0", WORLD_SIZE="1")
llmos._task.clear_cached_task()
llmos.collective.close()
assert abs(gradient(wrap(linear())) - 37) < 1e-4
dist.barrier()
print("well", flush=True)
os._exit(0)  # skip PyTorch's cleanup, because some models are in the middle of a backward pass
"""

UNSUPPORTED_TENSORS_SCRIPT = """
from llmos import collective

embedding = wrap(torch.nn.Embedding(4, 2, sparse=True))
check_error("llmos.torch.ddp_hook does not support sparse gradients, because each rank has different indices; "
            "create the Embedding or EmbeddingBag with sparse=False, or remove the hook",
            embedding(torch.tensor([rank])).sum().backward)
operations = (collective.all_reduce, collective.broadcast, collective.all_gather, collective.reduce_scatter, collective.share)
for operation in operations:
    check_error("llmos.collective does not support sparse tensors, because each rank can have different indices; "
                "pass tensor.to_dense()", operation, torch.eye(2).to_sparse())
sharded_model = ("llmos.torch.ddp_hook does not support DTensors or FSDP, because each rank has a different shard of the gradients; "
                 "remove the hook, so that PyTorch reduces the gradients")
check_error(sharded_model, llmos.torch.ddp_hook(), None, torch.ones(4), torch.ones(2))  # the arguments that FSDP passes

try:
    from torch.distributed.tensor import Shard, distribute_tensor, init_device_mesh
except ImportError:  # this version of PyTorch has no DTensor
    class DTensor(torch.Tensor):
        __module__ = "torch.distributed.tensor"
        placements = [type("Shard", (), {"is_replicate": lambda self: False})()]
        device_mesh = torch.empty(world)

    sharded = torch.ones(4).as_subclass(DTensor)
else:
    sharded = distribute_tensor(torch.ones(4), init_device_mesh("cpu", (world,)), [Shard(0)])
for operation in operations:
    check_error("llmos.collective does not support DTensors, because each rank can have a different shard; "
                "pass tensor.full_tensor() or tensor.to_local()", operation, sharded)
check_error("llmos.torch.save cannot save a sharded DTensor, because rank 0 has only one shard; "
            "call full_tensor() on every rank first, or save with torch.distributed.checkpoint",
            llmos.torch.save, 1, model={"layers": [sharded]})
dist.barrier()
print("well", flush=True)
os._exit(0)  # skip PyTorch's cleanup, because a model is in the middle of a backward pass
"""


@unittest.skipUnless(os.environ.get("LLMOS_PROGRAM"), "LLMOS_PROGRAM is not set")
class DDPHookTest(unittest.TestCase):
    def setUp(self) -> None:
        try:
            import torch  # noqa: F401
        except ImportError:
            self.skipTest("torch is not installed")

    def run_script(self, script: str, world: int = 2) -> str:
        """Run a script on `world` ranks, check that all succeed, and return the output of rank 0."""
        with tempfile.TemporaryDirectory() as directory:
            results = run_ranks(script.replace("STORE", repr(directory + "/store")), world)
        for code, out in results:
            self.assertEqual(code, 0, out)
            self.assertTrue(out.endswith("well\n"), out)
        return results[0][1]

    def test_one_host_sums_in_shared_memory(self) -> None:
        self.assertIn("summing gradients in this host's shared memory, without compression", self.run_script(TRAINING_SCRIPT))

    def test_missing_binary_falls_back_to_torch(self) -> None:
        output = self.run_script(MISSING_BINARY_SCRIPT)
        self.assertIn("using PyTorch's all-reduce for gradients, without compression: rank 0 cannot find the llmos binary", output)

    def test_mean_follows_the_process_group_of_the_model(self) -> None:
        output = self.run_script(SETUP_SCRIPT + GROUPS_SCRIPT, 3)
        self.assertIn("llmos: using PyTorch's all-reduce for gradients, without compression: "
                      "the model's process group differs from the job's ranks (group size 2, WORLD_SIZE 3)\n", output)
        self.assertIn("summing gradients in this host's shared memory", output)

    def test_sparse_tensors_and_dtensors_are_rejected(self) -> None:
        self.run_script(SETUP_SCRIPT + UNSUPPORTED_TENSORS_SCRIPT)


if __name__ == "__main__":
    unittest.main()
