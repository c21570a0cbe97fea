"""Trains a Hugging Face `Trainer` across sites."""

from __future__ import annotations

import importlib
import sys
import zlib
from typing import Any, Dict, Optional

from ._sites import Sites

__all__ = ["sites_callback"]


def sites_callback(every: int = 30, *, outer_rate: float = 1.0, outer_momentum: float = 0.0, grace: Optional[float] = None) -> Any:
    """Return a callback that trains with `llmos.torch.Sites`, which also describes the arguments.

    Use it as in `Trainer(callbacks=[llmos.transformers.sites_callback(every=30)])`. The callback shuffles the data
    differently in each site. It also moves the Trainer's step and learning rate forward when the site catches up.
    """
    base = importlib.import_module("transformers").TrainerCallback
    settings = {"every": every, "outer_rate": outer_rate, "outer_momentum": outer_momentum, "grace": grace}
    return type("SitesCallback", (_SitesCallback, base), {"_settings": settings})()


class _SitesCallback:
    _settings: Dict[str, Any]
    _sites: Sites
    _has_started_finished = False

    def on_train_begin(self, args: Any, state: Any, control: Any, **objects: Any) -> None:
        if args.deepspeed:
            raise ValueError("Sites does not support DeepSpeed, which keeps its own copy of the weights; use DDP or FSDP2")
        self._sites = Sites(objects["model"], objects["optimizer"], first_step=state.global_step, hook=False, **self._settings)
        self._has_started_finished = self._sites.step >= state.max_steps
        self._follow_run(state, control, objects["lr_scheduler"])
        sampler = _find_seeded_sampler(objects["train_dataloader"])
        if sampler is not None:
            # With the step, a restarted site does not repeat its first batches.
            sampler.initial_seed = zlib.crc32(f"{sampler.initial_seed} {self._sites.index} {self._sites.step}".encode())
        elif self._sites.index > 0 and state.is_world_process_zero:
            print("llmos: warning: the data has no seeded sampler; select each site's data by $LLMOS_ARRAY_INDEX", file=sys.stderr)

    def on_step_end(self, args: Any, state: Any, control: Any, **objects: Any) -> None:
        if self._has_started_finished:  # the Trainer always runs one step
            self._sites._discard_steps()
        else:
            self._sites.advance()
        if self._sites.step >= state.max_steps:
            self._sites.sync()
        self._follow_run(state, control, objects["lr_scheduler"])

    def on_train_end(self, args: Any, state: Any, control: Any, **objects: Any) -> None:
        if not args.load_best_model_at_end:  # the model would no longer be the one that the site has trained
            self._sites.sync()

    def _follow_run(self, state: Any, control: Any, scheduler: Any) -> None:
        step = min(self._sites.step, state.max_steps)
        if step == state.global_step:
            return
        state.global_step = step
        control.should_training_stop = control.should_training_stop or step == state.max_steps
        scheduler = getattr(scheduler, "scheduler", scheduler)  # a wrapper from Accelerate
        if hasattr(scheduler, "lr_lambdas"):  # other schedules do not depend on the step alone
            scheduler.last_epoch = step - 1
            scheduler.step()


def _find_seeded_sampler(loader: Any) -> Any:
    """Return the sampler whose `initial_seed` determines the order of the data, or `None`."""
    if loader is None or hasattr(loader, "initial_seed"):
        return loader
    found = _find_seeded_sampler(getattr(loader, "batch_sampler", None))
    return found if found is not None else _find_seeded_sampler(getattr(loader, "sampler", None))
