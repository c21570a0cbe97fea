"""Prints the growth of a rank's peak memory that Sites causes, for a model with 4 million parameters."""

import json

import torch
from torch import nn

import llmos.torch


def status(field):
    with open("/proc/self/status") as lines:
        return next(int(line.split()[1]) * 1024 for line in lines if line.startswith(field))


def run_rounds(model, count):
    sites = llmos.torch.Sites(model, None, every=1, outer_momentum=0.5, hook=False)
    while sites.round < count:
        model.weight.data.add_(sites.index + 1)
        sites.advance()


torch.set_num_threads(1)
llmos.torch.init()
torch.manual_seed(0)
model = nn.Linear(2000, 2000, bias=False)
torch.distributed.barrier()
with open("/proc/self/clear_refs", "w") as reset:
    reset.write("5")  # resets VmHWM
before = status("RssAnon")
run_rounds(model, 12)
extra = status("VmHWM") - status("RssFile") - before  # the pages of PyTorch's libraries are shared and reclaimable
print("record", json.dumps({"extra_bytes": extra, "parameters": model.weight.numel() // llmos.world_size()}), flush=True)
