"""Lets the processes of one site agree on decisions and exchange host tensors."""

from __future__ import annotations

import atexit
import contextlib
import hashlib
import os
from datetime import timedelta
from typing import Any, Callable, List, TypeVar

import torch
import torch.distributed as dist

from ._error import LlmosError
from ._task import task

_T = TypeVar("_T")

# A rank waits while another rank waits for the other sites. llmos ends the attempt if a rank fails.
_GROUP_TIMEOUT = timedelta(days=7)
_MAX_BROADCAST_VALUES = 1 << 26


class Ranks:
    """The processes of one site. Every method is a collective operation."""

    def __init__(self) -> None:
        self.rank = 0
        self.count = 1
        self._group: Any = None
        if dist.is_available() and dist.is_initialized():
            self.rank = dist.get_rank()
            self.count = dist.get_world_size()
        elif task().world_size > 1:
            raise RuntimeError("Sites needs the default process group of this site; call llmos.torch.init() first")
        if self.count > 1:
            # NCCL would abort a long wait, and cannot send host memory.
            self._group = dist.new_group(backend="gloo", timeout=_GROUP_TIMEOUT)
            atexit.register(self._end_threads, os.getpid())

    def _end_threads(self, owner_pid: int) -> None:
        """Destroy the group. A Gloo thread aborts the process if it frees a tensor while the interpreter shuts down."""
        if os.getpid() != owner_pid:  # a forked process has no such threads
            return
        with contextlib.suppress(AssertionError, RuntimeError, ValueError):  # the script may have destroyed all groups
            dist.destroy_process_group(self._group)
        self._group = None  # dropping the last reference waits for the threads

    def gather(self, value: _T) -> List[_T]:
        """Return the values of all ranks, in rank order."""
        values = [value] * self.count
        if self.count > 1:
            dist.all_gather_object(values, value, group=self._group)
        return values

    def from_first(self, compute: Callable[[], _T]) -> _T:
        """Call `compute` on rank 0, and return its result or raise its `LlmosError` on all ranks."""
        outcome: List[Any] = [None]
        if self.rank == 0:
            try:
                outcome[0] = compute()
            except LlmosError as error:
                outcome[0] = error
        if self.count > 1:
            dist.broadcast_object_list(outcome, src=0, group=self._group)
        if isinstance(outcome[0], LlmosError):
            raise outcome[0]
        result: _T = outcome[0]
        return result

    def combine_digests(self, digest: bytes) -> bytes:
        """Return a digest of the digests of all ranks."""
        return hashlib.sha256(b"".join(self.gather(digest))).digest()

    def broadcast(self, values: torch.Tensor, source: int) -> None:
        """Copy a flat host tensor from one rank to all others."""
        for start in range(0, len(values) if self.count > 1 else 0, _MAX_BROADCAST_VALUES):
            dist.broadcast(values[start : start + _MAX_BROADCAST_VALUES], source, group=self._group)
