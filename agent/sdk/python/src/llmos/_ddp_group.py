"""Finds the process group over which DistributedDataParallel (DDP) must average a gradient bucket.

PyTorch passes a communication hook neither the model nor its group. This module therefore searches
the objects of the garbage collector for the model that owns the bucket's parameters.
"""

from __future__ import annotations

import gc
import weakref
from typing import Any, Callable, Dict, List, Optional, Tuple

import torch
import torch.distributed as dist

_HOW_TO_PASS_GROUP = "pass the model's group as the state, as in model.register_comm_hook(model.process_group, llmos.torch.ddp_hook())"


def is_whole_world(group: Any) -> bool:
    """Return whether a process group has exactly the ranks of the default group."""
    if not dist.is_initialized():
        return False
    return group is dist.group.WORLD or _members(group) == _members(dist.group.WORLD)


def _members(group: Any) -> Tuple[Any, ...]:
    """Return a value that is equal for two process groups only if they have the same ranks."""
    if group is dist.group.WORLD:
        return tuple(range(group.size()))
    try:
        return tuple(sorted(dist.get_process_group_ranks(group)))
    except (AttributeError, KeyError):  # torch.distributed did not create the group, or PyTorch is older than 1.13
        return (group,)


def _live_models() -> List[Any]:
    """Return the DDP models of this process."""
    base = torch.nn.parallel.DistributedDataParallel
    return [model for model in gc.get_objects() if issubclass(type(model), base) and "reducer" in vars(model)]


def _parameter_ids(model: Any) -> List[int]:
    # Tensor parallelism replaces the parameters of the module, but DDP lists the original parameters.
    parameters = [*model.parameters(), *getattr(model, "_module_parameters", ())]
    return [id(parameter) for parameter in parameters]


class GroupFinder:
    """Finds the process group for the buckets that one hook receives."""

    def __init__(self) -> None:
        # A discarded model can have the same parameters. Free it now, because freeing a model removes
        # its autograd hooks, which is unsafe during a backward pass.
        gc.collect()
        # Maps a parameter's ID to weak references to the models that can own the parameter.
        self._owners: Dict[int, List[Callable[[], Any]]] = {}
        self._first_bucket: Optional[Tuple[int, int]] = None  # index and address of the first dense bucket

    def _forget_owners_of_other_model(self, bucket: Any) -> None:
        """Search again if the first bucket has moved, because the hook can be registered on a new model too."""
        gradients = bucket.buffer()
        if gradients.is_sparse or (self._first_bucket is not None and bucket.index() > self._first_bucket[0]):
            return
        identity = (bucket.index(), gradients.data_ptr())
        if identity != self._first_bucket:
            self._first_bucket = identity
            self._owners.clear()

    def find(self, state: Any, bucket: Any) -> Any:
        """Return the process group of the bucket's model. Raise `ValueError` if the group is uncertain."""
        stated = state if isinstance(state, dist.ProcessGroup) else None
        self._forget_owners_of_other_model(bucket)
        key = id(bucket.parameters()[0])
        groups = [model.process_group for model in self._find_models(key)]
        if stated is not None:
            return self._check_stated_group(stated, groups)
        if not groups:
            raise ValueError(f"llmos.torch.ddp_hook cannot find the model that owns the gradients; {_HOW_TO_PASS_GROUP}")
        if all(group is groups[0] for group in groups):
            return groups[0]
        # A script that initializes the default group again can still have a model with the destroyed group.
        if any(is_whole_world(group) for group in groups) and all(group.size() == dist.get_world_size() for group in groups):
            return dist.group.WORLD
        raise ValueError(f"the gradients can belong to several models with different process groups; {_HOW_TO_PASS_GROUP}")

    @staticmethod
    def _check_stated_group(stated: Any, groups: List[Any]) -> Any:
        if groups and not any(group is stated or _members(group) == _members(stated) for group in groups):
            raise ValueError(f"the hook's state is a process group with other ranks than the model's group; {_HOW_TO_PASS_GROUP}")
        return stated

    def _find_models(self, key: int) -> List[Any]:
        models = self._known_models(key)
        if models is None:
            self._search(key)
            models = self._known_models(key)
        return models or []

    def _known_models(self, key: int) -> Optional[List[Any]]:
        """Return the result of the last search, or `None` if that result is missing or outdated."""
        if key not in self._owners:
            return None
        models = [reference() for reference in self._owners[key]]
        return None if any(model is None for model in models) else models

    def _search(self, key: int) -> None:
        """Record the owners of all parameters. If no model lists the parameter `key`, every model can be its owner."""
        models = _live_models()
        if gc.get_freeze_count() and not any(key in _parameter_ids(model) for model in models):
            gc.unfreeze()  # gc.freeze hides objects from the search
            try:
                models = _live_models()
            finally:
                gc.freeze()
        owners: Dict[int, List[Callable[[], Any]]] = {}
        for model in models:
            for parameter_id in set(_parameter_ids(model)):
                owners.setdefault(parameter_id, []).append(weakref.ref(model))
        owners.setdefault(key, [weakref.ref(model) for model in models])
        self._owners.update(owners)
