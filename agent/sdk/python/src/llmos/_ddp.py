"""Gradients of torch's DistributedDataParallel by the hub of each host."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable, Dict, List, Optional, Set, Tuple

import torch
import torch.distributed as dist

from . import _hub, collective
from ._task import task


def _storage(tensor: Any) -> Any:
    return tensor.untyped_storage() if hasattr(tensor, "untyped_storage") else tensor.storage().untyped()


def _row(memory: _hub.Memory) -> Any:
    assert memory.view is not None
    return torch.frombuffer(memory.view, dtype=torch.float32)


class _Bucket:
    """What belongs to one bucket of gradients for as long as it has the same parameters."""

    def __init__(self, hub: _hub.Hub, gradients: Any, parameters: List[Any], lossy: bool) -> None:
        self.parameters = [(id(p), int(p.numel())) for p in parameters]
        self.count = int(gradients.numel())
        self.row = gradients  # what the hub adds up
        self.memories = [self._share(hub, gradients)]
        if self.row is not gradients and gradients.is_cuda:
            # Pinned, so that the GPU copies at full speed.
            torch.cuda.cudart().cudaHostRegister(self.row.data_ptr(), 4 * self.count, 0)
        self.place = (self.memories[0].number, self.row.data_ptr() - self.memories[0].address)
        self.address = int(gradients.data_ptr())
        self.residual: Optional[Any] = None
        self.residual_place = (0, 0)
        if lossy and hub.keeps_residuals:
            self.memories.append(hub.allocate(4 * self.count))
            self.residual, self.residual_place = _row(self.memories[1]), (self.memories[1].number, 0)

    def _share(self, hub: _hub.Hub, gradients: Any) -> _hub.Memory:
        """Moves the bucket itself into shared memory, with every gradient that is a view of it, so
        that nothing is copied. Where that cannot be, the hub gets a copy in float32."""
        if gradients.device.type == "cpu" and gradients.dtype == torch.float32:
            try:
                gradients.share_memory_()
                storage = _storage(gradients)
                descriptor, size = storage._share_fd_cpu_()[:2]
                return hub.share(descriptor, size, storage.data_ptr())
            except (RuntimeError, AttributeError):
                pass  # /dev/shm is full, or torch has changed
        memory = hub.allocate(4 * self.count)
        self.row = _row(memory)
        return memory

    def fits(self, gradients: Any, parameters: List[Any]) -> bool:
        return self.address == gradients.data_ptr() and self.parameters == [(id(p), int(p.numel())) for p in parameters]

    def residuals(self) -> Dict[int, Any]:
        """The part of each parameter."""
        out, start = {}, 0
        for key, size in self.parameters:
            if self.residual is not None:
                out[key] = self.residual[start : start + size]
            start += size
        return out


class Reducer:
    """Averages the buckets of one model over all ranks."""

    def __init__(self, compress: str) -> None:
        if compress not in _hub.CODECS:
            raise ValueError(f"invalid compress {compress!r}: must be one of {', '.join(_hub.CODECS)}")
        self._compress = compress
        self._hub: Optional[_hub.Hub] = None
        self._plain = False  # no hub: torch sums by itself
        self._buckets: Dict[int, _Bucket] = {}
        self._new: Set[int] = set()  # buckets made since the last pass ended
        self._kept: Dict[int, Any] = {}  # residuals of parameters that wait for their new bucket
        self._waiter = ThreadPoolExecutor(1, "llmos-gradients")  # for torch's own sums; begins when there is one

    def reduce(self, bucket: Any) -> Any:
        """Gives the future of the bucket's mean."""
        gradients = bucket.buffer()
        if dist.get_world_size() == 1:
            return self._ready(gradients)
        if self._hub is None and not self._plain:
            self._join()
        if self._hub is None or gradients.dtype not in (torch.float32, torch.float16, torch.bfloat16):
            return self._by_torch(gradients)
        mine = self._bucket(self._hub, bucket.index(), gradients, bucket.parameters())
        if mine.row is not gradients:
            mine.row.copy_(gradients)
        answer, result = self._promise(gradients, mine.row)
        self._hub.ask(_hub.ALL_REDUCE, mine.place, mine.count, codec=_hub.CODECS[self._codec(self._hub)], scale=1.0 / task().world_size,
                      residual=mine.residual_place, then=answer)
        if bucket.is_last():
            self._new.clear()
        return result

    @staticmethod
    def _promise(gradients: Any, row: Any) -> Tuple[Callable[[Optional[Exception]], None], Any]:
        """A future of the gradients, which will be in row, and what is to be called with the error
        or None once they are."""
        asked: Any = torch.futures.Future(devices=[gradients.device] if gradients.is_cuda else None)

        def finish(answer: Any) -> Any:
            error = answer.value()
            if error is not None:
                raise error
            if row is not gradients:
                gradients.copy_(row)
            return gradients

        return asked.set_result, asked.then(finish)

    def _by_torch(self, gradients: Any) -> Any:
        """The mean by torch's process group. Python waits for it in a thread of its own, which it
        joins before it ends: a callback on a thread of torch may still run then, and aborts a
        program that has done all its work."""
        work = dist.all_reduce(gradients.div_(dist.get_world_size()), async_op=True)
        answer, result = self._promise(gradients, gradients)

        def wait() -> None:
            try:
                work.wait()
            except Exception as error:  # torch has no one kind for a rank that is gone
                answer(error)
            else:
                answer(None)

        self._waiter.submit(wait)
        return result

    @staticmethod
    def _ready(gradients: Any) -> Any:
        future: Any = torch.futures.Future()
        future.set_result(gradients)
        return future

    def _codec(self, hub: _hub.Hub) -> str:
        return hub.auto if self._compress == "auto" else self._compress

    def _join(self) -> None:
        try:
            hub = self._hub = collective.join(dist.distributed_c10d._get_default_store())
        except collective.NoProgramError as error:
            self._plain = True
            said = f"using PyTorch's all-reduce for gradients, without compression: {error}"
        else:
            said = f"exchanging gradients between {hub.hosts} hosts with compression {self._codec(hub)}; the measured bandwidth is {hub.mbit:.0f} Mbit/s"
            if hub.hosts == 1:
                said = "summing gradients in this host's shared memory, without compression"
        if task().rank == 0:
            print(f"llmos: {said}", file=sys.stderr, flush=True)

    def _bucket(self, hub: _hub.Hub, index: int, gradients: Any, parameters: List[Any]) -> _Bucket:
        """The bucket's memory. After the first step DistributedDataParallel divides the parameters
        anew: each takes its part of the residual along."""
        old = self._buckets.get(index)
        if old is not None and old.fits(gradients, parameters):
            return old
        for number in [n for n in self._buckets if n not in self._new]:
            gone = self._buckets.pop(number)
            self._kept.update(gone.residuals())
            for memory in gone.memories:
                hub.forget(memory)
        new = _Bucket(hub, gradients, parameters, hub.hosts > 1 and self._codec(hub) in ("int8", "topk"))
        for key, part in new.residuals().items():
            if key in self._kept:
                part.copy_(self._kept.pop(key))
        self._buckets[index] = new
        self._new.add(index)
        return new
