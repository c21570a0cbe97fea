"""Averages the gradients of PyTorch's DistributedDataParallel (DDP) across ranks.

Each rank passes its gradients to the collective hub, a helper process that runs on each host.
"""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable, Dict, List, Optional, Set, Tuple

import torch
import torch.distributed as dist

from . import _hub, collective
from ._arrays import is_dtensor
from ._ddp_group import GroupFinder, is_whole_world
from ._task import task

_FALLBACK_NOTICE = "using PyTorch's all-reduce for gradients, without compression"
_SHARDED_MODEL_ERROR = (
    "llmos.torch.ddp_hook does not support DTensors or FSDP, because each rank has a different shard of the gradients; "
    "remove the hook, so that PyTorch reduces the gradients"
)
_SPARSE_GRADIENTS_ERROR = (
    "llmos.torch.ddp_hook does not support sparse gradients, because each rank has different indices; "
    "create the Embedding or EmbeddingBag with sparse=False, or remove the hook"
)


def _untyped_storage(tensor: Any) -> Any:
    return tensor.untyped_storage() if hasattr(tensor, "untyped_storage") else tensor.storage().untyped()


def _as_float_tensor(memory: _hub.SharedMemory) -> Any:
    assert memory.view is not None
    return torch.frombuffer(memory.view, dtype=torch.float32)


class _Bucket:
    """The shared memory of one DDP gradient bucket.

    The memory is valid until DDP assigns different parameters to the bucket.
    """

    def __init__(self, hub: _hub.Hub, gradients: Any, parameters: List[Any], lossy: bool) -> None:
        self.parameters = [(id(p), int(p.numel())) for p in parameters]
        self.count = int(gradients.numel())
        self.buffer = gradients  # the tensor that the hub sums: the gradients, or a float32 copy
        self.memories = [self._share_with_hub(hub, gradients)]
        if self.buffer is not gradients and gradients.is_cuda:
            # Pin the host memory, so that copies to and from the GPU run at full speed.
            torch.cuda.cudart().cudaHostRegister(self.buffer.data_ptr(), 4 * self.count, 0)
        self.location = (self.memories[0].number, self.buffer.data_ptr() - self.memories[0].address)
        self.address = int(gradients.data_ptr())
        self.residual: Optional[Any] = None
        self.residual_location = (0, 0)
        if lossy and hub.keeps_residuals:
            self.memories.append(hub.allocate(4 * self.count))
            self.residual, self.residual_location = _as_float_tensor(self.memories[1]), (self.memories[1].number, 0)

    def _share_with_hub(self, hub: _hub.Hub, gradients: Any) -> _hub.SharedMemory:
        """Share the bucket's gradients with the hub, and return the shared memory.

        A float32 CPU bucket moves into shared memory with all its views, which avoids a copy. For
        any other bucket, or if the move fails, the method allocates a float32 buffer for a copy.
        """
        if gradients.device.type == "cpu" and gradients.dtype == torch.float32:
            try:
                gradients.share_memory_()
                storage = _untyped_storage(gradients)
                descriptor, size = storage._share_fd_cpu_()[:2]
                return hub.share(descriptor, size, storage.data_ptr())
            except (RuntimeError, AttributeError):
                pass  # /dev/shm is full, or this PyTorch version lacks the private storage API
        memory = hub.allocate(4 * self.count)
        self.buffer = _as_float_tensor(memory)
        return memory

    def matches(self, gradients: Any, parameters: List[Any]) -> bool:
        return self.address == gradients.data_ptr() and self.parameters == [(id(p), int(p.numel())) for p in parameters]

    def residuals_by_parameter(self) -> Dict[int, Any]:
        """Return each parameter's slice of the residual (the accumulated compression error)."""
        residuals, start = {}, 0
        for key, size in self.parameters:
            if self.residual is not None:
                residuals[key] = self.residual[start : start + size]
            start += size
        return residuals


class Reducer:
    """Averages the gradient buckets of one model across the ranks of its process group."""

    def __init__(self, compress: str) -> None:
        if compress not in _hub.CODECS:
            raise ValueError(f"invalid compress {compress!r}: must be one of {', '.join(_hub.CODECS)}")
        self._compress = compress
        self._hub: Optional[_hub.Hub] = None
        self._use_torch_all_reduce = False  # set if the llmos binary is missing, so no hub can run
        self._groups = GroupFinder()
        self._announced = False
        self._buckets: Dict[int, _Bucket] = {}
        self._new_indices: Set[int] = set()  # indices of the buckets created in this backward pass
        # Maps a parameter's ID to its residual while DDP moves the parameter to another bucket.
        self._moved_residuals: Dict[int, Any] = {}
        # This executor waits for PyTorch's all-reduce. Its thread starts on first use.
        self._waiter = ThreadPoolExecutor(1, "llmos-gradients")

    def reduce(self, state: Any, bucket: Any) -> Any:
        """Start averaging a gradient bucket across the model's process group, and return a future of the mean."""
        if isinstance(bucket, torch.Tensor):  # FSDP passes a tensor instead of a bucket
            raise TypeError(_SHARDED_MODEL_ERROR)
        gradients = bucket.buffer()
        group = self._groups.find(state, bucket)
        if group.size() == 1:
            return self._completed_future(gradients)
        if is_dtensor(gradients) or any(is_dtensor(parameter) for parameter in bucket.parameters()):
            raise TypeError(_SHARDED_MODEL_ERROR)
        # The hub always sums over all ranks of the job.
        if group.size() != task().world_size or not is_whole_world(group):
            reason = f"the model's process group differs from the job's ranks (group size {group.size()}, WORLD_SIZE {task().world_size})"
            self._announce(group, f"{_FALLBACK_NOTICE}: {reason}")
            return self._reduce_with_torch(gradients, group)
        if self._hub is None and not self._use_torch_all_reduce:
            self._connect_to_hub(group)
        if self._hub is None or gradients.dtype not in (torch.float32, torch.float16, torch.bfloat16):
            return self._reduce_with_torch(gradients, group)
        if gradients.is_sparse:
            raise TypeError(_SPARSE_GRADIENTS_ERROR)
        shared = self._get_bucket(self._hub, bucket.index(), gradients, bucket.parameters())
        if shared.buffer is not gradients:
            shared.buffer.copy_(gradients)
        complete, result = self._create_future(gradients, shared.buffer)
        self._hub.ask(_hub.ALL_REDUCE, shared.location, shared.count, codec=_hub.CODECS[self._select_codec(self._hub)], scale=1.0 / task().world_size,
                      residual=shared.residual_location, on_done=complete)
        if bucket.is_last():
            self._new_indices.clear()
        return result

    @staticmethod
    def _create_future(gradients: Any, buffer: Any) -> Tuple[Callable[[Optional[Exception]], None], Any]:
        """Return a completion callback and a future of the averaged gradients.

        Call the callback with `None` when `buffer` holds the mean, or with the error on failure.
        """
        pending: Any = torch.futures.Future(devices=[gradients.device] if gradients.is_cuda else None)

        def finish(future: Any) -> Any:
            error = future.value()
            if error is not None:
                raise error
            if buffer is not gradients:
                gradients.copy_(buffer)
            return gradients

        return pending.set_result, pending.then(finish)

    def _reduce_with_torch(self, gradients: Any, group: Any) -> Any:
        """Average the gradients with PyTorch's process group, and return a future of the mean.

        A Python thread waits for the operation, because the interpreter joins Python threads before
        it exits. A callback on a PyTorch thread could still run during interpreter shutdown, and
        would abort a program that has finished its work.
        """
        work = dist.all_reduce(gradients.div_(group.size()), group=group, async_op=True)
        complete, result = self._create_future(gradients, gradients)

        def wait() -> None:
            try:
                work.wait()
            except Exception as error:  # PyTorch has no specific exception type for a lost rank
                complete(error)
            else:
                complete(None)

        self._waiter.submit(wait)
        return result

    @staticmethod
    def _completed_future(gradients: Any) -> Any:
        future: Any = torch.futures.Future()
        future.set_result(gradients)
        return future

    def _select_codec(self, hub: _hub.Hub) -> str:
        return hub.auto_codec if self._compress == "auto" else self._compress

    def _announce(self, group: Any, message: str) -> None:
        """Print how the hook averages the gradients, once and only on the first rank of the group."""
        if not self._announced and group.rank() == 0:
            print(f"llmos: {message}", file=sys.stderr, flush=True)
        self._announced = True

    def _connect_to_hub(self, group: Any) -> None:
        try:
            hub = self._hub = collective.join(dist.distributed_c10d._get_default_store())
        except collective.NoProgramError as error:
            self._use_torch_all_reduce = True
            message = f"{_FALLBACK_NOTICE}: {error}"
        else:
            codec = self._select_codec(hub)
            message = f"exchanging gradients between {hub.hosts} hosts with compression {codec}; the measured bandwidth is {hub.mbit:.0f} Mbit/s"
            if hub.hosts == 1:
                message = "summing gradients in this host's shared memory, without compression"
        self._announce(group, message)

    def _get_bucket(self, hub: _hub.Hub, index: int, gradients: Any, parameters: List[Any]) -> _Bucket:
        """Return the shared memory for a DDP bucket, and allocate it if the bucket has changed.

        DDP rebuilds its buckets after the first step. The residual of each parameter moves with the
        parameter to its new bucket.
        """
        old = self._buckets.get(index)
        if old is not None and old.matches(gradients, parameters):
            return old
        for number in [n for n in self._buckets if n not in self._new_indices]:
            removed = self._buckets.pop(number)
            self._moved_residuals.update(removed.residuals_by_parameter())
            for memory in removed.memories:
                hub.unshare(memory)
        new = _Bucket(hub, gradients, parameters, hub.hosts > 1 and self._select_codec(hub) in ("int8", "topk"))
        for key, part in new.residuals_by_parameter().items():
            if key in self._moved_residuals:
                part.copy_(self._moved_residuals.pop(key))
        self._buckets[index] = new
        self._new_indices.add(index)
        return new
