"""Defines `llmos.torch.Sites`."""

from __future__ import annotations

import atexit
import math
import os
from typing import List, Optional

import torch

from ._site_exchange import NOT_FINITE, Exchange
from ._site_layout import Layout
from ._site_ranks import Ranks
from ._site_recovery import BufferBackup, SkippedStepGuard


class Sites:
    """Trains one model in several sites, which average their changes every few steps.

    Each index of an array job is a site, with its own ranks and its own process group. Create the object on every rank,
    after you have wrapped the model in `DistributedDataParallel` or sharded it with FSDP2, and after you have loaded
    any checkpoint. The constructor sets the model to the run's current weights. A job has one run, so a process can
    create the object only once.

    - `model`: The module whose trainable parameters the sites average. Buffers stay separate.
    - `optimizer`: The optimizer of those parameters. Its state stays separate.
    - `every`: The number of optimizer steps in a round.
    - `first_step`: The number of steps that the model already has, if you have loaded a checkpoint.
    - `outer_rate`, `outer_momentum`: The learning rate and the Nesterov momentum with which the sites apply the mean
      of their changes, as in DiLoCo. The defaults apply the plain mean.
    - `grace`: The number of seconds for which a round waits for the other sites after the first has finished. The
      default is the time that the first site needed for the round, and at least 30 seconds. A site that returns in the
      middle of a round gets that time in addition.
    - `hook`: If `True`, each call of `optimizer.step` counts as a step, which needs PyTorch 2. If `False`, call
      `advance` after each step.

    Outside llmos, the object only counts the steps.
    """

    _has_joined_run = False  # in this process

    def __init__(
        self,
        model: torch.nn.Module,
        optimizer: Optional[torch.optim.Optimizer],
        every: int = 30,
        *,
        first_step: int = 0,
        outer_rate: float = 1.0,
        outer_momentum: float = 0.0,
        grace: Optional[float] = None,
        hook: bool = True,
    ) -> None:
        _check_arguments(every, first_step, outer_rate, outer_momentum, grace)
        while hasattr(optimizer, "optimizer") and hasattr(optimizer, "gradient_state"):  # a wrapper from Accelerate
            optimizer = getattr(optimizer, "optimizer")  # noqa: B009
        if hook and not hasattr(optimizer, "register_step_post_hook"):
            raise TypeError("the optimizer has no step hooks, which need PyTorch 2; pass hook=False, and call advance() after each step")
        self._optimizer = optimizer
        self._every = every
        self._local_steps = first_step  # since the last round
        ranks = Ranks()
        self._layout = Layout(model, optimizer, ranks)
        self._exchange: Optional[Exchange] = None
        if os.environ.get("LLMOS_API"):
            if Sites._has_joined_run:
                raise RuntimeError("this process has already created Sites, and a job has one run; submit one job for each training phase")
            settings = (every, float(outer_rate), float(outer_momentum), grace, first_step)
            self._exchange = Exchange(os.environ["LLMOS_API"], ranks, self._layout, *settings)
            Sites._has_joined_run = True
            self._local_steps = max(first_step - self._exchange.step, 0)
            if self._local_steps >= every:
                raise ValueError(
                    f"this site's checkpoint has {first_step} steps, but the run has only {self._exchange.step}; "
                    "load the same checkpoint in all sites of a new job"
                )
            atexit.register(_warn_if_unused, self._exchange)
        elif os.environ.get("LLMOS_ARRAY_INDEX"):
            raise RuntimeError("Sites cannot reach the agent, because LLMOS_API is not set; pass that variable on to this process")
        self._is_model_checked = False
        self._buffers = BufferBackup(model)
        self._guard = SkippedStepGuard(optimizer) if hook and optimizer is not None else None
        if hook and optimizer is not None:
            optimizer.register_step_pre_hook(lambda *arguments: self._check_model())
            optimizer.register_step_post_hook(lambda *arguments: self.advance())

    @property
    def index(self) -> int:
        """The index of this site in the array. Use it to give each site different data."""
        return self._exchange.contribution.site if self._exchange else 0

    @property
    def round(self) -> int:
        """The number of closed rounds that the model includes."""
        return self._exchange.contribution.round - 1 if self._exchange else 0

    @property
    def step(self) -> int:
        """The number of steps that the run has completed. The value jumps forward when this site catches up."""
        return (self._exchange.step if self._exchange else 0) + self._local_steps

    @property
    def members(self) -> List[int]:
        """The indices of the sites that have contributed to the last closed round."""
        return list(self._exchange.members) if self._exchange else []

    def advance(self) -> None:
        """Count one optimizer step, and end the round after `every` steps. Call it only with `hook=False`."""
        if self._guard is not None:
            self._guard.skipped_steps = 0
        self._local_steps += 1
        if self._local_steps >= self._every:
            self.sync()

    def sync(self) -> None:
        """End the round now, unless it has no steps. Call it on every rank.

        Call it after the last step if the number of steps is not a multiple of `every`. Otherwise each site ends with
        its own weights. The short round counts as `every` steps.
        """
        if self._exchange is None or self._local_steps == 0:
            return
        self._layout.check_still_frozen()
        reason = self._exchange.finish_round()
        self._local_steps = 0
        if reason != NOT_FINITE:
            self._buffers.save()
            return
        self._buffers.restore()
        if self._optimizer is not None:
            self._optimizer.state.clear()  # its moments are not finite either

    def _discard_steps(self) -> None:
        """Undo the steps since the last round."""
        if self._exchange is not None:
            self._exchange.weights.copy_to_model()
            self._buffers.restore()
            self._local_steps = 0

    def _check_model(self) -> None:
        if self._is_model_checked or self._exchange is None:
            return
        self._is_model_checked = True
        if self._exchange.weights.is_model_replaced():
            raise RuntimeError("the model's weights have changed since Sites was created; load or initialize them before you create Sites")


def _warn_if_unused(exchange: Exchange) -> None:
    if not exchange.has_contributed:
        exchange.say(
            f"warning: this process of site {exchange.contribution.site} has contributed to no round, and the run is at step "
            f"{exchange.step}; the model's buffers are untrained here, so save the model in another site"
        )


def _check_arguments(every: int, first_step: int, outer_rate: float, outer_momentum: float, grace: Optional[float]) -> None:
    if not isinstance(every, int) or every < 1:
        raise ValueError(f"every must be a positive integer, got {every!r}")
    if not isinstance(first_step, int) or first_step < 0:
        raise ValueError(f"first_step must be an integer of at least 0, got {first_step!r}")
    if not 0 < outer_rate < math.inf:
        raise ValueError(f"outer_rate must be positive, got {outer_rate!r}")
    if not 0 <= outer_momentum < 1:
        raise ValueError(f"outer_momentum must be at least 0 and below 1, got {outer_momentum!r}")
    if grace is not None and not 0 < grace < math.inf:
        raise ValueError(f"grace must be a positive number of seconds, got {grace!r}")
