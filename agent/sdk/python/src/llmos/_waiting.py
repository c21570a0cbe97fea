"""Waits for several jobs at once: `llmos.as_completed` and `llmos.wait_any`."""

from __future__ import annotations

import time
from typing import Iterable, Iterator, Optional

from ._client import Job
from ._error import timeout_error
from ._polling import filter_finished

_POLL_INTERVAL_S = 0.02  # first interval between polls; grows while no job finishes
_MAX_POLL_INTERVAL_S = 1.0


def as_completed(jobs: Iterable[Job], timeout: Optional[float] = None) -> Iterator[Job]:
    """Yield each job as soon as that job finishes.

    If `timeout` seconds pass before all jobs finish, the iterator raises `TimeoutError`. The unfinished jobs keep
    running.
    """
    deadline = None if timeout is None else time.monotonic() + timeout
    unfinished = list(dict.fromkeys(jobs))
    interval = _POLL_INTERVAL_S
    while unfinished:
        finished = filter_finished(unfinished)
        yield from finished
        finished_set = set(finished)
        unfinished = [job for job in unfinished if job not in finished_set]
        if not unfinished:
            return
        remaining = _MAX_POLL_INTERVAL_S if deadline is None else deadline - time.monotonic()
        if remaining <= 0:
            raise timeout_error(f"{len(unfinished)} of the jobs did not finish within {timeout} seconds")
        interval = _POLL_INTERVAL_S if finished else min(interval * 1.5, _MAX_POLL_INTERVAL_S)
        time.sleep(min(interval, remaining))


def wait_any(jobs: Iterable[Job], timeout: Optional[float] = None) -> Job:
    """Block until one of the jobs finishes, and return that job.

    If no job finishes within `timeout` seconds, the call raises `TimeoutError`. The jobs keep running.
    """
    for job in as_completed(jobs, timeout):
        return job
    raise ValueError("wait_any requires at least one job")
