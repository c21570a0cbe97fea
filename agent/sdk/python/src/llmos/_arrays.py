"""Converts NumPy arrays and PyTorch tensors to the flat vectors that collective operations use.

A vector has four-byte elements. This module imports neither library, because a caller that passes
an array has already imported the array's library.
"""

from __future__ import annotations

import sys
from typing import Any, Protocol

_HALF_PRECISION_TYPES = ("float16", "bfloat16")


class ArrayAdapter(Protocol):
    """The operations that collectives need from an array library.

    A returned vector shares memory with its array where possible.
    """

    def to_floats(self, array: Any) -> Any:
        """Return the array's elements as a flat float32 vector."""

    def to_words(self, array: Any) -> Any:
        """Return the array's raw bytes as a vector of four-byte elements, padded with zeros."""

    def from_words(self, vector: Any, like: Any) -> Any:
        """Convert a vector from `to_words` to an array with the data type and shape of `like`."""

    def address(self, vector: Any) -> int:
        """Return the vector's address in host memory, or 0 if the vector is on a device."""

    def wrap_memory(self, memory: memoryview) -> Any:
        """Return a float32 vector that uses `memory` without copying it."""

    def copy_into(self, array: Any, vector: Any) -> None:
        """Copy a vector into `array`, unless both already use the same memory."""

    def copy_like(self, vector: Any, like: Any) -> Any:
        """Return a copy of the vector with the data type and device of `like`."""


class _TorchAdapter:
    def __init__(self, torch: Any) -> None:
        self._torch = torch

    def to_floats(self, array: Any) -> Any:
        check_plain_tensor(array)
        return array.detach().reshape(-1).to(self._torch.float32)

    def to_words(self, array: Any) -> Any:
        check_plain_tensor(array)
        vector = array.detach().contiguous().view(-1).view(self._torch.uint8)
        if vector.numel() % 4 or vector.storage_offset() % 4:
            vector = self._torch.cat([vector, vector.new_zeros(-vector.numel() % 4)])
        return vector.view(self._torch.float32)

    def from_words(self, vector: Any, like: Any) -> Any:
        size = like.numel() * like.element_size()
        return vector.view(self._torch.uint8)[:size].view(like.dtype).view(like.shape)

    def address(self, vector: Any) -> int:
        return int(vector.data_ptr()) if vector.device.type == "cpu" else 0

    def wrap_memory(self, memory: memoryview) -> Any:
        return self._torch.frombuffer(memory, dtype=self._torch.float32)

    def copy_into(self, array: Any, vector: Any) -> None:
        if vector.data_ptr() != array.data_ptr():
            array.detach().copy_(vector.view(array.shape))

    def copy_like(self, vector: Any, like: Any) -> Any:
        return vector.to(device=like.device, dtype=like.dtype, copy=True)


class _NumpyAdapter:
    def __init__(self, numpy: Any) -> None:
        self._numpy = numpy

    def to_floats(self, array: Any) -> Any:
        return array.reshape(-1).astype("f4", copy=False)

    def to_words(self, array: Any) -> Any:
        vector = self._numpy.ascontiguousarray(array).reshape(-1).view("u1")
        if vector.size % 4:
            vector = self._numpy.concatenate([vector, self._numpy.zeros(-vector.size % 4, "u1")])
        return vector.view("f4")

    def from_words(self, vector: Any, like: Any) -> Any:
        return vector.view("u1")[: like.nbytes].view(like.dtype).reshape(like.shape)

    def address(self, vector: Any) -> int:
        return int(vector.__array_interface__["data"][0])

    def wrap_memory(self, memory: memoryview) -> Any:
        return self._numpy.frombuffer(memory, "f4")

    def copy_into(self, array: Any, vector: Any) -> None:
        if self.address(vector) != self.address(array):
            array[...] = vector.reshape(array.shape)

    def copy_like(self, vector: Any, like: Any) -> Any:
        return vector.astype(like.dtype, copy=True)


def adapter_for(array: Any) -> ArrayAdapter:
    """Return the adapter for the library that `array` belongs to."""
    for name, type_name, adapter_class in (("torch", "Tensor", _TorchAdapter), ("numpy", "ndarray", _NumpyAdapter)):
        module = sys.modules.get(name)
        if module is not None and isinstance(array, getattr(module, type_name)):
            adapter: ArrayAdapter = adapter_class(module)
            return adapter
    raise TypeError(f"expected a NumPy array or a PyTorch tensor, got {type(array).__name__}")


def is_dtensor(value: Any) -> bool:
    """Return whether `value` is a PyTorch DTensor. The module of that class differs between PyTorch versions."""
    return any(cls.__name__ == "DTensor" and cls.__module__.startswith("torch.") for cls in type(value).__mro__)


def check_plain_tensor(tensor: Any) -> None:
    """Raise `TypeError` unless a PyTorch tensor stores all its elements in this process."""
    if is_dtensor(tensor):
        raise TypeError("llmos.collective does not support DTensors, because each rank can have a different shard; "
                        "pass tensor.full_tensor() or tensor.to_local()")
    if str(tensor.layout).startswith("torch.sparse"):
        raise TypeError("llmos.collective does not support sparse tensors, because each rank can have different indices; "
                        "pass tensor.to_dense()")


def check_summable(array: Any) -> None:
    """Raise `TypeError` if summing the array in float32 would lose precision."""
    type_name = str(array.dtype).replace("torch.", "")
    if type_name != "float32" and type_name not in _HALF_PRECISION_TYPES:
        raise TypeError(f"cannot sum an array of {type_name} without losing precision; convert the array to float32 first")
