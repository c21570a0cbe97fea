"""Holds one rank's part of the weights that all sites share, and applies the rounds to it.

The arithmetic uses only single float32 multiplications and additions on the CPU. Their results are the same on every
processor, so all sites compute the same bits.
"""

from __future__ import annotations

import hashlib
from typing import Callable, Iterator, List, Tuple

import torch

from ._site_layout import Layout
from ._site_ranks import Ranks

# A contribution has the format of the int8 codec in transport/codec/gradient: one float32 scale for each block of
# values, followed by one signed byte for each value.
_BLOCK_VALUES = 256
_MAX_CODE = 127
_MIN_SCALE = 2.0**-100  # a block with a smaller scale is sent as zeros, so that 1/scale is finite
_MAX_CHANGE = 2.0**100  # a larger change counts as infinite, so that no sum overflows

Fill = Callable[[memoryview], None]
"""Fills a buffer with the next bytes of a part."""


def _new_buffer(count: int, dtype: torch.dtype) -> Tuple[torch.Tensor, memoryview]:
    """Return a host tensor of zeros, and a view of its bytes."""
    item_bytes = torch.empty(0, dtype=dtype, device="cpu").element_size()
    data = bytearray(max(count, 1) * item_bytes)  # PyTorch rejects an empty buffer
    return torch.frombuffer(data, dtype=dtype)[:count], memoryview(data)[: count * item_bytes]


def _chunk_slices(count: int, step: int) -> Iterator[slice]:
    return (slice(start, start + step) for start in range(0, count, step))


class SharedWeights:
    """One rank's part of the shared weights.

    For each value of the part, the rank needs 9 bytes of host memory, or 13 bytes with outer momentum.
    """

    def __init__(self, layout: Layout, ranks: Ranks, outer_rate: float, outer_momentum: float) -> None:
        self._layout = layout
        self._ranks = ranks
        self._outer_rate = outer_rate
        self._outer_momentum = outer_momentum
        self._size = layout.size
        self._values, value_bytes = _new_buffer(self._size, torch.float32)
        self._momentum, momentum_bytes = _new_buffer(self._size if outer_momentum else 0, torch.float32)
        self.snapshot = [value_bytes, momentum_bytes]
        """The bytes of this rank's part of a snapshot."""

        # The work buffer has whole blocks, and room for another rank's slice, which can have one more value.
        blocks = -(-self._size // _BLOCK_VALUES)
        self._work, _ = _new_buffer(blocks * _BLOCK_VALUES + 1, torch.float32)
        self._work_blocks = self._work[:-1].view(blocks, _BLOCK_VALUES)
        self._scales, scale_bytes = _new_buffer(blocks, torch.float32)
        codes, code_bytes = _new_buffer(blocks * _BLOCK_VALUES, torch.int8)
        self._code_blocks = codes.view(blocks, _BLOCK_VALUES)
        self.contribution = [scale_bytes, code_bytes[: self._size]]
        """The bytes of the contribution that was last encoded or added."""

        for chunk, at in layout.own_chunks():
            self._values[at].copy_(_to_host(chunk))

    def digest(self) -> bytes:
        """Return a digest of the whole site's shared weights. This is a collective operation."""
        return self._ranks.combine_digests(hash_buffers(self.snapshot))

    def _block_slices(self) -> Iterator[slice]:
        return _chunk_slices(len(self._scales), self._layout.chunk_values // _BLOCK_VALUES)

    def _compute_change(self) -> None:
        self._work[self._size :].zero_()
        for chunk, at in self._layout.own_chunks():
            # A parameter with less precision has started from the rounded weights. That rounding is no change.
            start = self._values[at].to(chunk.dtype).float()
            torch.sub(_to_host(chunk).float(), start, out=self._work[at])

    def is_model_replaced(self) -> bool:
        """Return whether most of the model's values in this part differ from the shared weights."""
        self._compute_change()
        changed = sum(int(self._work[at].count_nonzero()) for at in _chunk_slices(self._size, self._layout.chunk_values))
        return changed > self._size // 2

    def encode_change(self) -> bool:
        """Encode the model's difference from the shared weights into `contribution`. Return whether it is finite."""
        self._compute_change()
        for at in self._block_slices():
            change = self._work_blocks[at]
            largest = change.abs().amax(dim=1)
            if not bool((largest < _MAX_CHANGE).all()):
                return False
            scales = largest / _MAX_CODE
            scales[scales < _MIN_SCALE] = 0
            inverse = torch.where(scales > 0, scales.reciprocal(), scales)
            self._scales[at] = scales
            self._code_blocks[at] = change.mul_(inverse.unsqueeze(1)).round_()
        return True

    def begin_round(self) -> None:
        """Start a new sum of contributions. The shared weights change only in `apply_mean`."""
        self._work.zero_()

    def add_contribution(self, fill: Fill) -> None:
        """Add a contribution to the sum. All sites must add the contributions of a round in the same order."""
        for buffer in self.contribution:
            fill(buffer)
        for at in self._block_slices():
            self._work_blocks[at].add_(self._code_blocks[at].float().mul_(self._scales[at].unsqueeze(1)))

    def apply_mean(self, count: int) -> None:
        """Apply the mean of `count` contributions, with Nesterov momentum as in DiLoCo."""
        total = self._work[: self._size]
        for at in _chunk_slices(self._size if count else 0, self._layout.chunk_values):
            change = total[at].mul_(1 / count)
            if self._outer_momentum:
                momentum = self._momentum[at].mul_(self._outer_momentum).add_(change)
                change.add_(momentum * self._outer_momentum)
            self._values[at].add_(change.mul_(self._outer_rate))

    def copy_to_model(self) -> None:
        """Set the model's parameters to the shared weights. This is a collective operation."""
        self._layout.reshard()
        for chunk, at in self._layout.shard_chunks():
            chunk.copy_(self._values[at].to(chunk.dtype))
        for owner in range(self._ranks.count):
            source = self._values if owner == self._ranks.rank else self._work
            self._ranks.broadcast(source[: self._layout.slice_size(owner)], owner)
            for chunk, at in self._layout.slice_chunks(owner):
                chunk.copy_(source[at].to(chunk.dtype))


def _to_host(chunk: torch.Tensor) -> torch.Tensor:
    return torch.empty(len(chunk), dtype=chunk.dtype, device="cpu").copy_(chunk)


def hash_buffers(buffers: List[memoryview]) -> bytes:
    """Return the SHA-256 digest of the concatenated buffers."""
    digest = hashlib.sha256()
    for buffer in buffers:
        digest.update(buffer)
    return digest.digest()
