"""Runs one rank of TestPythonCollectivesRunAcrossTwoHosts in sdk_test.go.

That test starts four ranks on two simulated hosts, which are connected by a virtual network.
"""

import os
import signal

import torch
from torch.nn.parallel import DistributedDataParallel

import llmos
import llmos.torch
from llmos import collective

rank, world = llmos.rank(), llmos.world_size()
torch.set_num_threads(1)
llmos.torch.init("gloo")


def train(compress: str) -> torch.Tensor:
    torch.manual_seed(1)
    model = torch.nn.Sequential(*(torch.nn.Linear(64, 64) for _ in range(6)))
    parallel = DistributedDataParallel(model, bucket_cap_mb=0.04)
    parallel.register_comm_hook(None, llmos.torch.ddp_hook(compress))
    optimizer = torch.optim.SGD(parallel.parameters(), lr=0.1)
    torch.manual_seed(2 + rank)
    for _ in range(6):  # DDP rebuilds its gradient buckets after the first step
        optimizer.zero_grad()
        parallel(torch.randn(4, 64)).square().mean().backward()
        optimizer.step()
    return torch.cat([p.detach().flatten() for p in model.parameters()])


exact = train("none")
for compress, tolerance in (("none", 0.0), ("bf16", 1e-4), ("int8", 1e-4), ("auto", 1e-4), ("topk", 1e-2)):
    got = train(compress)
    assert all(torch.equal(part, got) for part in collective.all_gather(got)), f"{compress}: the model parameters differ between ranks"
    assert (got - exact).abs().max() <= tolerance, (compress, (got - exact).abs().max())
x = torch.arange(8.0) + rank
assert collective.broadcast(x.clone(), root=3).tolist() == [v + 3.0 for v in range(8)]
assert collective.reduce_scatter(x).tolist() == [4.0 * v + 6 for v in range(2 * rank, 2 * rank + 2)]
print("well", flush=True)

if rank == 3:
    os.kill(os.getpid(), signal.SIGKILL)
try:
    while True:
        collective.all_reduce(x)
except collective.RankError as error:
    print(f"rank {error.rank} is to blame", flush=True)
os._exit(0)  # skip PyTorch's cleanup, which would wait for the dead rank
