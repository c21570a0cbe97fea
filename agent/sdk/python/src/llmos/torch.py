"""Initialize PyTorch distributed training in an llmos job::

    import llmos.torch
    device = llmos.torch.init()

To compress the gradients of a `DistributedDataParallel` model, register a communication hook::

    model.register_comm_hook(None, llmos.torch.ddp_hook("int8"))
"""

from __future__ import annotations

from typing import Any, Optional

import torch
import torch.distributed

from ._arrays import is_dtensor
from ._checkpoint import resume_path, saving, should_save
from ._sites import Sites
from ._task import init as _init
from ._task import should_stop

__all__ = ["Sites", "any_should_save", "any_should_stop", "ddp_hook", "init", "load", "save"]


def init(backend: Optional[str] = None) -> Any:
    """Call `llmos.init()`, initialize the default process group, and return this rank's `torch.device`.

    The device is the GPU with the index `llmos.local_rank()`, or the CPU if the task has no GPU. If the task has more
    processes than visible GPUs, the index wraps around. The default `backend` is `"nccl"` with a GPU and `"gloo"`
    without a GPU. In a job with one rank, the function creates no process group.
    """
    this_task = _init()
    cuda = bool(torch.cuda.is_available())
    device = torch.device("cpu")
    if cuda:
        # A launcher may show each process only its own GPU, as `srun --gpus-per-task=1` does.
        index = this_task.local_rank % torch.cuda.device_count()
        device = torch.device("cuda", index)
        torch.cuda.set_device(device)
    if this_task.world_size > 1 and not torch.distributed.is_initialized():
        if this_task.master_port is None:
            raise RuntimeError("cannot initialize distributed training: MASTER_PORT is not set")
        torch.distributed.init_process_group(
            backend or ("nccl" if cuda else "gloo"),
            init_method=f"tcp://{this_task.master_addr}:{this_task.master_port}",
            rank=this_task.rank,
            world_size=this_task.world_size,
        )
    return device


def ddp_hook(compress: str = "none") -> Any:
    """Return a communication hook for `DistributedDataParallel.register_comm_hook`.

    The ranks on a node sum their gradients in shared memory. One rank on each node exchanges the node's gradient sum
    with the other nodes. Create a separate hook for each model.

    The hook averages over the model's process group. The state that you pass to `register_comm_hook` can be `None` or
    that group. A group with other ranks raises `ValueError`. If the model's group does not consist of all ranks of the job,
    the hook uses PyTorch's all-reduce without compression, and prints a notice.

    The hook does not support sparse gradients, DTensors or FSDP, and raises `TypeError` for them.

    `compress` selects the compression of gradients between nodes:

    - `"none"`: No compression. The result is exact.
    - `"bf16"`: Sends half as many bytes.
    - `"int8"`: Sends a quarter as many bytes.
    - `"topk"`: Sends only the largest values, about 1/90 of the bytes.
    - `"auto"`: Selects `"none"`, `"bf16"` or `"int8"` from the measured network speed.

    With `"int8"` and `"topk"`, the hook adds the compression error to the next step's gradients (error feedback). Rank
    0 prints the selected compression mode to standard error.

    The hook copies GPU gradients through pinned host memory. Copying GPU gradients has never been tested on a real GPU.
    For GPUs on a single node or on a fast network, use NCCL without a hook.
    """
    from ._ddp import Reducer

    reducer = Reducer(compress)

    # FSDP passes a third argument. The hook accepts that argument, so that it can explain the error.
    def hook(state, bucket, *_):  # type: ignore[no-untyped-def]  # PyTorch rejects string annotations on a hook
        return reducer.reduce(state, bucket)

    return hook


def any_should_stop() -> bool:
    """Return `True` on all ranks if `llmos.should_stop()` is `True` on any rank.

    With this function, all ranks stop at the same step, and no rank blocks in a collective operation. Every rank must
    call this function at the same point in the training loop.
    """
    return _true_on_any_rank(should_stop())


def any_should_save() -> bool:
    """Return `True` on all ranks if `llmos.should_save()` is `True` on any rank.

    Use this function for sharded checkpoints, so that all ranks save the same step. Every rank must call this function
    at the same point in the training loop.
    """
    return _true_on_any_rank(should_save())


def _true_on_any_rank(local_value: bool) -> bool:
    if not (torch.distributed.is_available() and torch.distributed.is_initialized()):
        return local_value
    flag = torch.tensor([1.0 if local_value else 0.0])
    if torch.distributed.get_backend() == "nccl":
        flag = flag.cuda()
    torch.distributed.all_reduce(flag)
    return bool(flag.item() > 0)


def save(step: int, **state: Any) -> None:
    """Save a checkpoint on rank 0 with `torch.save`. On other ranks, the function saves nothing.

    Pass the state as keyword arguments, as in `llmos.torch.save(step, model=model.state_dict())`.

    The function raises `TypeError` if the state contains a sharded DTensor, because rank 0 has only one shard.
    """
    if _has_sharded_tensor(state):
        raise TypeError("llmos.torch.save cannot save a sharded DTensor, because rank 0 has only one shard; "
                        "call full_tensor() on every rank first, or save with torch.distributed.checkpoint")
    if _init().rank != 0:
        return
    with saving(step, suffix=".pt") as path:
        torch.save({"step": step, **state}, path)


def _has_sharded_tensor(state: Any) -> bool:
    """Return whether nested dictionaries, lists and tuples contain a DTensor that differs between ranks."""
    remaining = [state]
    seen = set()
    while remaining:
        value = remaining.pop()
        if is_dtensor(value):
            placements = enumerate(value.placements)
            if any(not placement.is_replicate() and value.device_mesh.size(axis) > 1 for axis, placement in placements):
                return True
        elif isinstance(value, (dict, list, tuple)) and id(value) not in seen:
            seen.add(id(value))
            remaining.extend(value.values() if isinstance(value, dict) else value)
    return False


def load(map_location: Any = "cpu") -> Optional[Any]:
    """Load the checkpoint at `llmos.resume_path()`, or return `None` if there is no checkpoint.

    The result is a dictionary that contains the keyword arguments that you passed to `llmos.torch.save`. The key
    `"step"` contains the step of the checkpoint. The function passes `map_location` to `torch.load`.
    """
    path = resume_path()
    return None if path is None else torch.load(path, map_location=map_location)
