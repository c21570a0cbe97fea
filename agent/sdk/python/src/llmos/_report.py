"""Lines on standard output by which a task speaks to its agent."""

from __future__ import annotations

import math
import re
import sys
import threading
from typing import Optional, SupportsFloat, SupportsIndex, Union

Number = Union[SupportsFloat, SupportsIndex]

_KEY = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,63}\Z")
_VALUES_MAX = 32
_lock = threading.Lock()


def say(text: str) -> None:
    """Writes one whole line at once, so that lines of threads do not mix."""
    with _lock:
        sys.stdout.write(f"@llmos {text}\n")
        sys.stdout.flush()


def evaluating() -> None:
    """Report that the next step can take up to 1 hour, so that llmos does not restart the job as hung.

    For a pause longer than 1 hour, call the function again within the hour.
    """
    say("evaluating")


def report(*, step: int, steps: Optional[int] = None, loss: Optional[Number] = None, **values: Number) -> None:
    """Report training progress, which appears in `llmos ps` and `llmos top`.

    - `step`: The number of completed steps.
    - `steps`: The total number of steps, if you know the total.
    - `loss`: The current loss.
    - `values`: Other metrics, such as `tokens_per_s=5400`.

    A metric can be a number or a tensor with one element. The SDK omits NaN and infinite values. One call can report at
    most 32 metrics, including the loss.
    """
    if step < 0 or (steps is not None and steps < 0):
        raise ValueError(f"step and steps must not be negative, got step={step} and steps={steps}")
    words = [f"step={int(step)}"]
    if steps is not None:
        words.append(f"steps={int(steps)}")
    told = dict(values) if loss is None else {"loss": loss, **values}
    if len(told) > _VALUES_MAX:
        raise ValueError(f"cannot report {len(told)} metrics; the limit is {_VALUES_MAX}")
    for key, value in told.items():
        if not _KEY.match(key):
            raise ValueError(f"invalid metric name {key!r}: must start with a letter or '_', and have at most 64 letters, digits, '_', '.' or '-'")
        number = float(value)
        if math.isfinite(number):
            words.append(f"{key}={number:.8g}")
    say(" ".join(words))
