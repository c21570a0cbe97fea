"""Lists jobs and compares runs."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Dict, Iterable, List, Mapping, Optional, Union

from ._cli import cli_output, flags
from ._client import Job, _parse_state


@dataclass(frozen=True)
class JobInfo:
    """A job at the time at which `llmos.jobs` listed it."""

    job: Job
    """The handle of the job."""
    state: str
    """The state, as in `Job.state`."""
    queue: str
    """The job's queue."""
    labels: Dict[str, str]
    """The job's labels."""
    parent: str
    """The ID of the sweep, job array, cron job or service that created the job, or an empty string."""


@dataclass(frozen=True)
class Run:
    """One training run. `llmos.runs` returns these objects."""

    job: Job
    """The handle of the run's job."""
    state: str
    """The state, as in `Job.state`."""
    parameters: Dict[str, str]
    """The sweep's parameter values for this run."""
    metrics: Dict[str, float]
    """The last value of each metric, which can be NaN or infinite."""
    best: bool
    """`True` for the best run. A run that diverged, failed or was cancelled is never the best run."""


def jobs(
    *,
    state: Union[str, Iterable[str], None] = None,
    queue: Optional[str] = None,
    user: Optional[str] = None,
    labels: Optional[Mapping[str, str]] = None,
    limit: int = 1000,
) -> List[JobInfo]:
    """Return the newest `limit` jobs and services that match all filters, including finished jobs.

    The list includes each run of a sweep. `state` is one state or several, such as `["pending", "running"]`.
    """
    if state is not None and not isinstance(state, str):
        state = ",".join(state)
    arguments = ["ps", "-o", "json", "--all", *flags(state=state, queue=queue, user=user, label=labels, limit=limit)]
    return [_parse_job(view["job"]) for view in json.loads(cli_output(arguments))["jobs"]]


def _parse_job(job: Mapping[str, Any]) -> JobInfo:
    spec = job["spec"]
    return JobInfo(Job(job["id"]), _parse_state(job["state"]), spec["queue"] or "default", spec["labels"], job["parent"])


def runs(*jobs: Union[Job, str], metric: Optional[str] = None, goal: Optional[str] = None) -> List[Run]:
    """Return the runs of sweeps or single jobs, best run first.

    The runs are ranked as in `llmos runs`, by the best value that `metric` has had. `goal` is `"min"` or `"max"`.
    """
    ids = [job.id if isinstance(job, Job) else job for job in jobs]
    response = json.loads(cli_output(["runs", "-o", "json", *flags(metric=metric, goal=goal), "--", *ids]))
    return [_parse_run(run, response["best_job_id"]) for run in response["runs"]]


def _parse_run(run: Mapping[str, Any], best_id: str) -> Run:
    summary = run["metrics"] or {"metrics": []}
    metrics = {m["name"]: float(m["non_finite"] or m["last"]) for m in summary["metrics"]}
    return Run(Job(run["job_id"]), _parse_state(run["state"]), run["parameters"], metrics, run["job_id"] == best_id)
