"""Reports a task's progress to the agent through "@llmos" lines on standard output."""

from __future__ import annotations

import re
import sys
import threading
from typing import Optional, SupportsFloat, SupportsIndex, Union

Number = Union[SupportsFloat, SupportsIndex]

# The agent splits a line at "=" and at Unicode white space. Python's \s also matches U+001C to U+001F.
_SEPARATOR = re.compile(r"=|[^\S\x1c-\x1f]")
_MAX_NAME_BYTES = 64
_MAX_METRICS = 32
_lock = threading.Lock()


def send_to_agent(text: str) -> None:
    """Print one "@llmos" line for the agent. A lock keeps the lines of different threads separate."""
    with _lock:
        sys.stdout.write(f"@llmos {text}\n")
        sys.stdout.flush()


def evaluating() -> None:
    """Report that the next step can take up to 1 hour, so that llmos does not restart the job as hung.

    For a pause longer than 1 hour, call the function again within the hour.
    """
    send_to_agent("evaluating")


def report(*, step: int, steps: Optional[int] = None, loss: Optional[Number] = None, **values: Number) -> None:
    """Report training progress, which appears in `llmos ps` and `llmos top`.

    - `step`: The number of completed steps.
    - `steps`: The total number of steps, if you know the total.
    - `loss`: The current loss.
    - `values`: Other metrics, such as `tokens_per_s=5400`.

    A metric can be a number or a tensor with one element. If the loss is NaN or infinite, llmos shows the job as
    diverged. One call can report at most 32 metrics, including the loss.

    A metric name has 1 to 64 bytes, and can contain any character except whitespace and `=`. Pass a name that is
    not a Python identifier in a dictionary, as in `llmos.report(step=step, **{"val/loss": 0.2})`.
    """
    if step < 0 or (steps is not None and steps < 0):
        raise ValueError(f"step and steps must not be negative, got step={step} and steps={steps}")
    fields = [f"step={int(step)}"]
    if steps is not None:
        fields.append(f"steps={int(steps)}")
    metrics = dict(values) if loss is None else {"loss": loss, **values}
    if len(metrics) > _MAX_METRICS:
        raise ValueError(f"cannot report {len(metrics)} metrics; the limit is {_MAX_METRICS}")
    for key, value in metrics.items():
        if not 0 < len(key.encode()) <= _MAX_NAME_BYTES or _SEPARATOR.search(key):
            raise ValueError(f"invalid metric name {key!r}: must be 1 to {_MAX_NAME_BYTES} bytes long and must not contain whitespace or '='")
        fields.append(f"{key}={float(value):.8g}")
    send_to_agent(" ".join(fields))
