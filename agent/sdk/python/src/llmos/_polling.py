"""Checks which of several jobs have finished, with as few requests as possible."""

from __future__ import annotations

from typing import Any, Dict, List, Optional, Protocol, Sequence, TypeVar

from ._api_client import ApiClient, try_get_client
from ._job_result import FINAL_STATES

_PAGE_SIZE = 1000  # maximum number of jobs in one response


class JobHandle(Protocol):
    """The part of `llmos.Job` that polling and callbacks use.

    The module that defines `Job` depends on this module, so importing `Job` would create a cycle.
    """

    @property
    def id(self) -> str: ...
    @property
    def state(self) -> str: ...
    def done(self) -> bool: ...
    def running(self) -> bool: ...
    def stop(self) -> None: ...
    def result(self, timeout: Optional[float] = None) -> Any: ...


JobT = TypeVar("JobT", bound=JobHandle)


def filter_finished(jobs: Sequence[JobT]) -> List[JobT]:
    """Return the jobs in `jobs` that have finished."""
    client = try_get_client()
    states = _list_states(client, jobs) if client and len(jobs) > 1 else {}
    return [job for job in jobs if (states[job.id] in FINAL_STATES if job.id in states else job.done())]


def _list_states(client: ApiClient, jobs: Sequence[JobHandle]) -> Dict[str, str]:
    """Return the states of `jobs` by job ID, from a few pages of the cluster's newest jobs.

    The result omits jobs that are too old to appear on those pages. The caller must query each
    omitted job separately.
    """
    missing, states, before = {job.id for job in jobs}, {}, ""
    for _ in range(1 + len(jobs) // 100):
        page: Dict[str, Any] = client.get_json(f"/jobs?all&newest&brief&limit={_PAGE_SIZE}&fields=jobs.job.id,jobs.job.state,more{before}")
        for entry in page["jobs"]:
            if entry["job"]["id"] in missing:
                missing.discard(entry["job"]["id"])
                states[entry["job"]["id"]] = str(entry["job"]["state"])[len("JOB_STATE_") :].lower()
        if not missing or not page.get("more") or not page["jobs"]:
            break
        before = f"&before={page['jobs'][0]['job']['id']}"
    return states
