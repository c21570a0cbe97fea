"""Changes the weights by known amounts. The first argument selects a fault. Rank 0 prints a record after each round.

In each step, site N adds N + 1 to every weight.
"""

import atexit
import hashlib
import json
import os
import pathlib
import sys
import time
import weakref

import torch
from torch import nn

import llmos.torch

fault, rounds = sys.argv[1], int(sys.argv[2])
site = int(os.environ["LLMOS_ARRAY_INDEX"])
EVERY = 2
groups = []
torch.set_num_threads(1)
llmos.torch.init()


class OnDevice(torch.Tensor):
    """A tensor on a simulated accelerator. As with CUDA, only copy_ accepts tensors from both sides."""

    @staticmethod
    def __new__(cls, values):
        layout = {"strides": values.stride(), "storage_offset": values.storage_offset()}
        tensor = torch.Tensor._make_wrapper_subclass(cls, values.shape, dtype=values.dtype, device="lazy", **layout)
        tensor.values_on_host = values
        return tensor

    __torch_function__ = torch._C._disabled_torch_function_impl

    @classmethod
    def __torch_dispatch__(cls, func, types, args=(), kwargs=None):
        name = func.overloadpacket.__name__
        assert name in ("copy_", "detach", "view", "slice", "permute", "alias"), f"{name} is not available on the device"
        result = func(*[a.values_on_host if isinstance(a, cls) else a for a in args], **(kwargs or {}))
        return args[0] if name == "copy_" else cls(result)


@atexit.register  # runs after the handlers of Sites
def check_group_is_destroyed():
    if any(group() is not None for group in groups):
        print("the threads of Gloo still run, and can abort the exit", flush=True)
        os._exit(4)


def on_host(parameter):
    return getattr(parameter, "values_on_host", parameter.data)


torch.manual_seed(site)  # the sites start from different weights
width = 301 if fault == "layout" and site == 1 else 300
tensors = [torch.randn(width, 500), torch.randn(3, 4, 5, 6).to(memory_format=torch.channels_last), torch.randn(())]
if fault == "device":
    tensors = [OnDevice(tensor.bfloat16()) for tensor in tensors]
model = nn.ParameterList(nn.Parameter(tensor) for tensor in tensors)
client = llmos._rounds.RoundsClient(os.environ["LLMOS_API"], False)
if fault == "layout" and site == 1:
    while not client.get_run(1).snapshots:  # site 0 defines the run
        time.sleep(0.1)
sites = llmos.torch.Sites(model, None, every=EVERY, grace=0.2 if fault == "slow" else 600, hook=False, outer_momentum=0.5 * (fault == "device"))
if llmos.world_size() > 1:
    groups.append(weakref.ref(sites._exchange._ranks._group))


def let_round_close_without_site_1():
    has_joined = pathlib.Path(f"{__file__}.joined.{sites.round}")
    if site == 1:
        has_joined.touch()
    while not has_joined.exists() or (site == 1 and client.get_run(sites.round + 2).closed == sites.round):
        time.sleep(0.05)


while sites.step < rounds * EVERY:
    is_faulty = site == 1 and sites.round == 1
    for parameter in model:
        on_host(parameter).add_(torch.nan if is_faulty and fault == "nan" else site + 1)
        if fault == "pause":  # the nodes would store equal contributions only once
            on_host(parameter).add_(torch.randn(parameter.shape))
    if is_faulty and fault == "weights" and sites.step % EVERY == 0:
        exchange = sites._exchange
        exchange.weights._values[0] += 1  # as after a memory error
        exchange.contribution = exchange._join_open_round(exchange._get_run(0))
    while fault == "pause" and sites.round in (40, 200) and not os.path.exists(f"{__file__}.{sites.round}"):
        time.sleep(0.1)
    if fault == "slow":
        let_round_close_without_site_1()
    if fault == "exit" and sites.round == 12 and llmos.epoch() == 1:
        os._exit(3)
    sites.advance()
    if sites.step % EVERY == 0 and llmos.rank() == llmos.world_size() - 1:
        digest = hashlib.sha256(b"".join(on_host(parameter).float().numpy().tobytes() for parameter in model)).hexdigest()
        mean = float(on_host(model[0]).float().mean())
        print("record", json.dumps({"round": sites.round, "members": sites.members, "digest": digest, "mean": mean}), flush=True)
