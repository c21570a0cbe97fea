"""Adds up numbers over the ranks with NCCL, and says how fast: ranks.py [one]. With `one` all ranks share a GPU."""

import os
import sys
import time

if sys.argv[1:] == ["one"]:
    # NCCL takes one rank of each GPU of a host. Ranks that seem to be on several hosts speak by sockets.
    os.environ["NCCL_HOSTID"] = "rank" + os.environ["RANK"]

import torch
import torch.distributed as dist

print("on node", os.environ.get("LLMOS_NODE_NAME"), flush=True)
print("task devices", os.environ.get("LLMOS_DEVICES"), flush=True)
torch.cuda.set_device(int(os.environ.get("LOCAL_RANK", "0")))
dist.init_process_group("nccl")
world, rank = dist.get_world_size(), dist.get_rank()
numbers = torch.full((1 << 24,), float(rank + 1), device="cuda")
dist.all_reduce(numbers)
if not bool((numbers == world * (world + 1) / 2).all()):
    sys.exit(f"rank {rank}: the sum is {numbers[0].item()}")
torch.cuda.synchronize()
begun = time.monotonic()
for _ in range(10):
    dist.all_reduce(numbers)
torch.cuda.synchronize()
rate = 10 * numbers.nbytes / (time.monotonic() - begun) / 1e9
print(f"rank {rank} of {world} on {torch.cuda.get_device_name()}: {rate:.1f} GB/s", flush=True)
dist.destroy_process_group()
