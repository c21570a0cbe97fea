"""Divides a model's parameters among the processes of a site, and describes the result."""

from __future__ import annotations

import hashlib
import itertools
import re
from dataclasses import dataclass
from typing import Any, Iterator, List, Optional, Tuple

import torch

from ._arrays import is_dtensor
from ._site_ranks import Ranks

# A part is processed in about 64 chunks, so that the temporary tensors stay small beside it.
_CHUNKS_PER_PART = 64
_MIN_CHUNK_VALUES = 1 << 14
_MAX_CHUNK_VALUES = 1 << 22
_SAMPLE_VALUES = 256
_DIGEST_CHUNK_BYTES = 1 << 20
_WRAPPER_NAMES = re.compile(r"^module\.|_orig_mod\.|_checkpoint_wrapped_module\.")


def _memory_order(local: torch.Tensor) -> List[int]:
    if local.is_contiguous():
        return list(range(local.dim()))
    return sorted(range(local.dim()), key=lambda dim: -local.stride(dim))


def _local_tensor(parameter: Any) -> torch.Tensor:
    # The result must not be cached, because FSDP2 and Module.to replace it.
    with torch.no_grad():
        return (parameter.to_local() if is_dtensor(parameter) else parameter).detach()


def _flat_view(parameter: Any) -> torch.Tensor:
    local = _local_tensor(parameter)
    return (local if local.is_contiguous() else local.permute(_memory_order(local))).view(-1)


def _describe(name: str, parameter: Any) -> str:
    text = f"{name}: {str(parameter.dtype).replace('torch.', '')} {list(parameter.shape)}"
    if is_dtensor(parameter):
        text += f", sharded as {[str(p) for p in parameter.placements]} over {list(parameter.device_mesh.shape)} processes"
    if not parameter.requires_grad:
        return text + ", frozen"
    local = _local_tensor(parameter)
    return text if local.is_contiguous() else text + f", with the memory order {_memory_order(local)}"


def _digest(parameters: List[Any], max_values: Optional[int] = None) -> bytes:
    """Return a digest of the local values of each parameter, or of its first `max_values` values."""
    digest = hashlib.sha256()
    data = bytearray(_DIGEST_CHUNK_BYTES)
    for parameter in parameters:
        try:
            values = _flat_view(parameter)[:max_values]
            staging = torch.frombuffer(data, dtype=values.dtype)
            for start in range(0, len(values), len(staging)):
                chunk = values[start : start + len(staging)]
                staging[: len(chunk)].copy_(chunk)
                digest.update(memoryview(data)[: len(chunk) * staging.element_size()])
        except (RuntimeError, NotImplementedError):  # some quantized tensors have no flat view
            continue
    return digest.digest()


@dataclass(frozen=True)
class _Range:
    """The values of a parameter's local tensor from `start` to `stop`."""

    parameter: Any
    start: int
    stop: int


def _chunks(ranges: List[_Range], step: int, offset: int = 0) -> Iterator[Tuple[torch.Tensor, slice]]:
    for r in ranges:
        values = _flat_view(r.parameter)
        for start in range(r.start, r.stop, step):
            chunk = values[start : min(start + step, r.stop)]
            yield chunk, slice(offset, offset + len(chunk))
            offset += len(chunk)


class Layout:
    """Assigns each rank its part of the trainable values.

    A part is an equal slice of the parameters that all ranks replicate, followed by the rank's own shards.
    """

    def __init__(self, model: torch.nn.Module, optimizer: Optional[Any], ranks: Ranks) -> None:
        self._sharded_modules = [module for module in model.modules() if hasattr(module, "reshard") and hasattr(module, "unshard")]
        self.reshard()
        named = [(_WRAPPER_NAMES.sub("", name), parameter) for name, parameter in model.named_parameters()]
        self._frozen = [(name, parameter) for name, parameter in named if not parameter.requires_grad]
        trainable = [(name, parameter) for name, parameter in named if parameter.requires_grad]
        _check_trainable(trainable)
        _check_optimizer(optimizer, [parameter for _, parameter in named])
        self._replicated = [parameter for _, parameter in trainable if not is_dtensor(parameter)]
        self._shards = [_Range(parameter, 0, len(_flat_view(parameter))) for _, parameter in trainable if is_dtensor(parameter)]
        self._rank = ranks.rank
        self._replicated_size = sum(parameter.numel() for parameter in self._replicated)
        self._bounds: List[int] = [self._replicated_size * rank // ranks.count for rank in range(ranks.count + 1)]
        self.size = self.slice_size(ranks.rank) + sum(shard.stop for shard in self._shards)
        """The number of values in this rank's part."""
        self.chunk_values = min(max(self.size // _CHUNKS_PER_PART, _MIN_CHUNK_VALUES), _MAX_CHUNK_VALUES)
        """The number of values to process at a time."""

        self.description = [_describe(name, parameter) for name, parameter in named]
        """One line for each parameter. The lines are equal on all ranks, and must be equal in all sites."""
        self._check_ranks_agree(ranks)
        if self._frozen:
            checksum = ranks.combine_digests(_digest([parameter for _, parameter in self._frozen]))
            self.description.append(f"values of the frozen parameters: checksum {checksum.hex()[:16]}")

    def _check_ranks_agree(self, ranks: Ranks) -> None:
        text = "\n".join(self.description).encode()
        if len(set(ranks.gather(hashlib.sha256(text).digest() + _digest(self._replicated, _SAMPLE_VALUES)))) > 1:
            raise ValueError(
                "the ranks of this site have different parameters, so Sites cannot divide the model among them; "
                "wrap the model in DistributedDataParallel or shard it with fully_shard (FSDP2) before you create Sites"
            )

    def reshard(self) -> None:
        """Make FSDP2 drop its gathered copies of the parameters, which a forward pass can leave behind."""
        for module in self._sharded_modules:
            module.reshard()

    def check_still_frozen(self) -> None:
        """Raise an error if a parameter is trained that the sites do not average."""
        for name, parameter in self._frozen:
            if parameter.requires_grad:
                raise RuntimeError(f"the parameter {name} was frozen when Sites was created; unfreeze it before you create Sites")

    def slice_size(self, rank: int) -> int:
        """Return the number of replicated values in the part of a rank."""
        return self._bounds[rank + 1] - self._bounds[rank]

    def slice_chunks(self, rank: int) -> Iterator[Tuple[torch.Tensor, slice]]:
        """Yield views of the replicated values in the part of a rank, each with its position in that part."""
        ranges = []
        first = 0
        for parameter in self._replicated:
            start = max(self._bounds[rank] - first, 0)
            stop = min(self._bounds[rank + 1] - first, parameter.numel())
            if start < stop:
                ranges.append(_Range(parameter, start, stop))
            first += parameter.numel()
        return _chunks(ranges, self.chunk_values)

    def shard_chunks(self) -> Iterator[Tuple[torch.Tensor, slice]]:
        """Yield views of this rank's shards, each with its position in the rank's part."""
        return _chunks(self._shards, self.chunk_values, self.slice_size(self._rank))

    def own_chunks(self) -> Iterator[Tuple[torch.Tensor, slice]]:
        """Yield views of all values in this rank's part, each with its position."""
        return itertools.chain(self.slice_chunks(self._rank), self.shard_chunks())


def _check_trainable(trainable: List[Tuple[str, Any]]) -> None:
    if not trainable:
        raise ValueError("the model has no trainable parameters")
    for name, parameter in trainable:
        if parameter.dtype not in (torch.float32, torch.bfloat16, torch.float16):
            raise TypeError(f"the parameter {name} has the type {parameter.dtype}; Sites supports float32, bfloat16 and float16")
        if parameter.is_meta:
            raise ValueError(f"the parameter {name} is on the meta device; initialize the model before you create Sites")


def _check_optimizer(optimizer: Optional[Any], parameters: List[Any]) -> None:
    known = {id(parameter) for parameter in parameters}
    groups = [] if optimizer is None else optimizer.param_groups
    if any(id(parameter) not in known for group in groups for parameter in group["params"]):
        raise ValueError(
            "the optimizer updates tensors that are not parameters of the model, so the sites would not average them; "
            "pass a module that contains all parameters, and use an optimizer without a master copy of the weights"
        )


def describe_difference(own: List[str], other: List[str]) -> str:
    """Describe the first difference between the layouts of this site and of the run."""
    differences = [(a, b) for a, b in itertools.zip_longest(own, other) if a != b]
    first = ["no further parameter" if line is None else f'"{line}"' for line in differences[0]]
    more = f" ({len(differences) - 1} more lines differ)" if len(differences) > 1 else ""
    return f"this site has {first[0]} where the run has {first[1]}{more}"
