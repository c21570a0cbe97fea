"""Waiting for several jobs at once."""

from __future__ import annotations

import time
from typing import Any, Dict, Iterable, Iterator, List, Optional

from ._client import Job
from ._error import timeout_error
from ._outcome import ENDED
from ._servers import Servers, known

_LOOK_S = 0.02  # between two looks at the jobs, growing
_LOOK_MOST_S = 1.0
_PAGE = 1000  # jobs in one answer


def as_completed(jobs: Iterable[Job], timeout: Optional[float] = None) -> Iterator[Job]:
    """Yield each job as soon as that job finishes.

    If `timeout` seconds pass before all jobs finish, the iterator raises `TimeoutError`. The unfinished jobs keep
    running.
    """
    until = None if timeout is None else time.monotonic() + timeout
    waiting = list(dict.fromkeys(jobs))
    pause = _LOOK_S
    while waiting:
        over = ended_of(waiting)
        yield from over
        gone = set(over)
        waiting = [job for job in waiting if job not in gone]
        if not waiting:
            return
        left = _LOOK_MOST_S if until is None else until - time.monotonic()
        if left <= 0:
            raise timeout_error(f"{len(waiting)} of the jobs did not finish within {timeout} seconds")
        pause = _LOOK_S if over else min(pause * 1.5, _LOOK_MOST_S)
        time.sleep(min(pause, left))


def wait_any(jobs: Iterable[Job], timeout: Optional[float] = None) -> Job:
    """Block until one of the jobs finishes, and return that job.

    If no job finishes within `timeout` seconds, the call raises `TimeoutError`. The jobs keep running.
    """
    for job in as_completed(jobs, timeout):
        return job
    raise ValueError("wait_any requires at least one job")


def ended_of(jobs: List[Job]) -> List[Job]:
    """Those that have ended."""
    servers = known()
    states = _listed(servers, jobs) if servers and len(jobs) > 1 else {}
    return [job for job in jobs if (states[job.id] in ENDED if job.id in states else job.done())]


def _listed(servers: Servers, jobs: List[Job]) -> Dict[str, str]:
    """The states of jobs, the newest by a page for many of them. Older ones are asked for one by one."""
    missing, found, before = {job.id for job in jobs}, {}, ""
    for _ in range(1 + len(jobs) // 100):
        page: Dict[str, Any] = servers.json(f"/jobs?all&newest&brief&limit={_PAGE}&fields=jobs.job.id,jobs.job.state,more{before}")
        for one in page["jobs"]:
            if one["job"]["id"] in missing:
                missing.discard(one["job"]["id"])
                found[one["job"]["id"]] = str(one["job"]["state"])[len("JOB_STATE_") :].lower()
        if not missing or not page.get("more") or not page["jobs"]:
            break
        before = f"&before={page['jobs'][0]['job']['id']}"
    return found
