"""Helps a site whose training has produced values that are not finite."""

from __future__ import annotations

import functools
from typing import Any, Dict

import torch

from ._arrays import is_dtensor

_MAX_STATISTIC_VALUES = 1 << 20  # a larger buffer is a table or a mask
_MAX_SKIPPED_STEPS = 100  # a GradScaler halves its scale in each, so it cannot recover after so many


class BufferBackup:
    """Keeps a copy of the model's statistics, such as those of BatchNorm, from the start of the round."""

    def __init__(self, model: torch.nn.Module) -> None:
        self._model = model
        self._copies: Dict[str, torch.Tensor] = {}
        self.save()

    def save(self) -> None:
        """Copy the buffers."""
        self._copies = {name: buffer.detach().clone() for name, buffer in self._model.named_buffers() if _is_statistic(buffer)}

    def restore(self) -> None:
        """Set the buffers to their copies."""
        for name, buffer in self._model.named_buffers():
            copy = self._copies.get(name)
            if copy is not None and copy.shape == buffer.shape:
                buffer.detach().copy_(copy)


def _is_statistic(buffer: torch.Tensor) -> bool:
    return buffer.is_floating_point() and buffer.numel() <= _MAX_STATISTIC_VALUES and not is_dtensor(buffer)


class SkippedStepGuard:
    """Ends a process whose GradScaler skips every step. Such a site would never reach the end of its round."""

    def __init__(self, optimizer: Any) -> None:
        self.skipped_steps = 0
        """The calls of `zero_grad` since the last step."""
        zero_grad = optimizer.zero_grad

        @functools.wraps(zero_grad)
        def check_and_zero_grad(*arguments: Any, **keywords: Any) -> Any:
            self.skipped_steps += 1
            if self.skipped_steps > _MAX_SKIPPED_STEPS and not _has_finite_gradients(optimizer):
                raise RuntimeError(
                    f"this site has skipped {_MAX_SKIPPED_STEPS} steps in a row, because its gradients are not finite; "
                    "a restart continues from the shared weights; lower the learning rate, or check this site's data"
                )
            return zero_grad(*arguments, **keywords)

        optimizer.zero_grad = check_and_zero_grad


def _has_finite_gradients(optimizer: Any) -> bool:
    gradients = (parameter.grad for group in optimizer.param_groups for parameter in group["params"] if parameter.grad is not None)
    return all(bool((gradient.to_local() if is_dtensor(gradient) else gradient).sum().isfinite()) for gradient in gradients)
