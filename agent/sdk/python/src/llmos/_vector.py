"""Arrays of numpy and torch as flat rows of four-byte elements, which is what collectives
carry. Neither library is imported here: who passes its array has it."""

from __future__ import annotations

import sys
from typing import Any, Protocol

HALVES = ("float16", "bfloat16")


class Library(Protocol):
    """What is needed of a library of arrays. A row shares the array's memory where it can."""

    def floats(self, array: Any) -> Any:
        """The elements as a row of float32."""

    def words(self, array: Any) -> Any:
        """The bytes, whatever they mean, as a row of four-byte elements, filled up with zeros."""

    def from_words(self, row: Any, like: Any) -> Any:
        """A row from words() as an array like another."""

    def address(self, row: Any) -> int:
        """Where a row lies in this process's memory; 0: elsewhere."""

    def wrap(self, memory: memoryview) -> Any:
        """Memory as a row of float32."""

    def put(self, array: Any, row: Any) -> None:
        """Copies a row of the array's type into the array, unless it lies there."""

    def copy(self, row: Any, like: Any) -> Any:
        """A copy of a row, of another array's type and on its device."""


class _Torch:
    def __init__(self, torch: Any) -> None:
        self._torch = torch

    def floats(self, array: Any) -> Any:
        return array.detach().reshape(-1).to(self._torch.float32)

    def words(self, array: Any) -> Any:
        row = array.detach().contiguous().view(-1).view(self._torch.uint8)
        if row.numel() % 4 or row.storage_offset() % 4:
            row = self._torch.cat([row, row.new_zeros(-row.numel() % 4)])
        return row.view(self._torch.float32)

    def from_words(self, row: Any, like: Any) -> Any:
        size = like.numel() * like.element_size()
        return row.view(self._torch.uint8)[:size].view(like.dtype).view(like.shape)

    def address(self, row: Any) -> int:
        return int(row.data_ptr()) if row.device.type == "cpu" else 0

    def wrap(self, memory: memoryview) -> Any:
        return self._torch.frombuffer(memory, dtype=self._torch.float32)

    def put(self, array: Any, row: Any) -> None:
        if row.data_ptr() != array.data_ptr():
            array.detach().copy_(row.view(array.shape))

    def copy(self, row: Any, like: Any) -> Any:
        return row.to(device=like.device, dtype=like.dtype, copy=True)


class _Numpy:
    def __init__(self, numpy: Any) -> None:
        self._numpy = numpy

    def floats(self, array: Any) -> Any:
        return array.reshape(-1).astype("f4", copy=False)

    def words(self, array: Any) -> Any:
        row = self._numpy.ascontiguousarray(array).reshape(-1).view("u1")
        if row.size % 4:
            row = self._numpy.concatenate([row, self._numpy.zeros(-row.size % 4, "u1")])
        return row.view("f4")

    def from_words(self, row: Any, like: Any) -> Any:
        return row.view("u1")[: like.nbytes].view(like.dtype).reshape(like.shape)

    def address(self, row: Any) -> int:
        return int(row.__array_interface__["data"][0])

    def wrap(self, memory: memoryview) -> Any:
        return self._numpy.frombuffer(memory, "f4")

    def put(self, array: Any, row: Any) -> None:
        if self.address(row) != self.address(array):
            array[...] = row.reshape(array.shape)

    def copy(self, row: Any, like: Any) -> Any:
        return row.astype(like.dtype, copy=True)


def library(array: Any) -> Library:
    """The library that an array is of."""
    for name, kind, make in (("torch", "Tensor", _Torch), ("numpy", "ndarray", _Numpy)):
        module = sys.modules.get(name)
        if module is not None and isinstance(array, getattr(module, kind)):
            made: Library = make(module)
            return made
    raise TypeError(f"expected a NumPy array or a PyTorch tensor, got {type(array).__name__}")


def check_sum(array: Any) -> None:
    """Refuses what cannot be summed in float32."""
    kind = str(array.dtype).replace("torch.", "")
    if kind != "float32" and kind not in HALVES:
        raise TypeError(f"cannot sum an array of {kind} without losing precision; convert the array to float32 first")
