"""Reports the metrics of a Lightning training job."""

from __future__ import annotations

import importlib
import math
import re
import sys
from typing import Any, Dict

from ._report import _MAX_METRICS, _MAX_NAME_BYTES, report

__all__ = ["callback"]


def callback() -> Any:
    """Return a Lightning callback that reports the step and everything that the module passes to `self.log`.

    Use it as in `Trainer(callbacks=[llmos.lightning.callback()])`. Rank 0 reports at the Trainer's `log_every_n_steps`,
    after each validation and at the end.
    """
    package = "lightning.pytorch" if "lightning.pytorch" in sys.modules or "pytorch_lightning" not in sys.modules else "pytorch_lightning"
    return _create_callback(package)


def _create_callback(package: str) -> Any:
    base = importlib.import_module(package).Callback
    return type("LlmosCallback", (_Reporter, base), {"_package": package})()


class _Reporter:
    _package = ""
    _reported_step = 0

    def __reduce__(self) -> Any:  # the ddp_spawn strategy pickles the callbacks
        return _create_callback, (self._package,)

    def on_train_batch_end(self, trainer: Any, *args: Any) -> None:
        if trainer.global_step >= self._reported_step + max(1, trainer.log_every_n_steps):
            self._report(trainer)

    def on_validation_end(self, trainer: Any, module: Any) -> None:
        if not trainer.sanity_checking:
            self._report(trainer)

    def on_train_end(self, trainer: Any, module: Any) -> None:
        self._report(trainer)

    def _report(self, trainer: Any) -> None:
        self._reported_step = trainer.global_step
        metrics = trainer.callback_metrics  # can synchronize the ranks, so every rank reads it
        if not trainer.is_global_zero:
            return
        values: Dict[str, Any] = {}
        for name, value in metrics.items():
            if name not in ("step", "steps") and len(name.encode()) <= _MAX_NAME_BYTES and len(values) < _MAX_METRICS:
                values[re.sub(r"[\s=]", "_", name)] = value
        steps = trainer.estimated_stepping_batches if trainer.state.fn == "fit" else 0
        report(step=trainer.global_step, steps=int(steps) if 0 < steps < math.inf else None, **values)
