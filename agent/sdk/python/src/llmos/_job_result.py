"""Waits for a job to finish, and downloads the return value or exception of its function."""

from __future__ import annotations

import pickle
import re
import time
from concurrent.futures import CancelledError
from typing import Any, Dict, Optional
from urllib.parse import quote

from ._api_client import ApiClient, get_client
from ._call_file import VALUE_FILE, WORKER_ARGUMENTS
from ._error import LlmosError, timeout_error
from ._exception_file import MAX_FILE_BYTES, decode_exception

FINAL_STATES = ("succeeded", "failed", "cancelled")

_FIELDS = "job.id,job.state,job.exit_code,job.reason,job.epoch,job.unkept,job.spec.kind,job.spec.roles.command"
_MAX_VALUE_BYTES = 1 << 30  # size limit for a return value that the SDK loads into memory
_WATCH_RETRY_DELAY_S = 0.05
_LOG_TAIL_LINES = 5  # number of log lines in the error message of a failed job

# Matches the error of a node that lacks the submitter's Python interpreter or the llmos package.
_MISSING_PYTHON_ERROR = re.compile(r"command \"(?P<program>[^\"]*)\" was not found on node|^(?P<python>/\S+): .*No module named 'llmos'", re.M)


def fetch_job(client: ApiClient, job: str) -> Dict[str, Any]:
    """Return the HTTP API's description of a job, limited to the fields that the SDK uses."""
    return client.get_json(f"/jobs/{quote(job, safe='')}?fields={_FIELDS}")


def wait_for_job(client: ApiClient, job: str, timeout: Optional[float]) -> Optional[Dict[str, Any]]:
    """Wait until a job finishes, and return its description from the HTTP API.

    Return `None` for a service or a cron job, because those jobs do not finish.
    """
    deadline = None if timeout is None else time.monotonic() + timeout
    status = fetch_job(client, job)
    while not _is_finished(status):
        if status["job"]["state"] == "JOB_STATE_SCHEDULED" or status["job"].get("spec", {}).get("kind") == "JOB_KIND_SERVICE":
            return None
        if deadline is not None and time.monotonic() >= deadline:
            raise timeout_error(f"job {job} did not finish within {timeout} seconds")
        client.watch(f"/jobs/{quote(status['job']['id'], safe='')}:watch", deadline)
        status = fetch_job(client, status["job"]["id"])
        if not _is_finished(status):
            time.sleep(_WATCH_RETRY_DELAY_S)  # the watch stream closed before the job finished
    return status


def _is_finished(status: Dict[str, Any]) -> bool:
    return str(status["job"]["state"])[len("JOB_STATE_") :].lower() in FINAL_STATES


def fetch_result(job: str, timeout: Optional[float]) -> Any:
    """Wait for a job, and return its function's return value or raise its function's exception."""
    client = get_client()
    status = wait_for_job(client, job, timeout)
    if status is None:
        raise LlmosError(f"job {job} is a service or a cron job, so it has no return value", 2)
    if status["job"]["state"] != "JOB_STATE_SUCCEEDED":
        raise _failure_exception(client, status["job"])
    return _download_value(client, status["job"])


def fetch_exception(job: str, timeout: Optional[float]) -> Optional[BaseException]:
    """Wait for a job, and return the exception that `fetch_result` would raise, or `None` on
    success.
    """
    client = get_client()
    status = wait_for_job(client, job, timeout)
    if status is None:
        raise LlmosError(f"job {job} is a service or a cron job, so it does not finish", 2)
    if status["job"]["state"] == "JOB_STATE_SUCCEEDED":
        return None
    return _failure_exception(client, status["job"])


def _download_value(client: ApiClient, job: Dict[str, Any]) -> Any:
    name = str(job["id"])
    if job.get("unkept"):
        raise LlmosError(f"the return value of job {name} was not stored: {job['unkept']}", 7)
    try:
        version, pickled = client.download_output(f"/jobs/{quote(name, safe='')}/outputs/", VALUE_FILE, _MAX_VALUE_BYTES)
    except LlmosError as e:
        if e.code == 3:
            raise LlmosError(
                f"job {name} has no return value: the job ran a command, or the value was deleted\nhint: use llmos.Job({name!r}).wait() or .logs()", 3,
            ) from None
        raise
    if pickled is None:
        raise LlmosError(
            f"the return value of job {name} is larger than {_MAX_VALUE_BYTES >> 30} GiB, which is the limit for loading it into memory"
            f"\nhint: download {VALUE_FILE} with llmos data pull {version}, and read the file with pickle.load", 7,
        )  # fmt: skip
    return pickle.loads(pickled)


def _download_exception(client: ApiClient, job: Dict[str, Any]) -> Optional[BaseException]:
    """Return the exception in the output of a failed job, or `None` if the job has no such output."""
    name = str(job["id"])
    try:
        _, content = client.download_output(f"/jobs/{quote(name, safe='')}/outputs/", VALUE_FILE, MAX_FILE_BYTES)
    except LlmosError as e:
        if e.code == 5:  # a server or node is unreachable, and a later call can succeed
            raise
        return None
    return decode_exception(content or b"", name, int(job.get("epoch", 0)))


def _runs_function(job: Dict[str, Any]) -> bool:
    return any(role.get("command", [])[1:] == WORKER_ARGUMENTS for role in job.get("spec", {}).get("roles", []))


def _failure_exception(client: ApiClient, job: Dict[str, Any]) -> BaseException:
    """Return the function's exception, or an error that explains the failure. Raise `CancelledError` for a cancelled job."""
    name, reason = str(job["id"]), str(job.get("reason", ""))
    if job["state"] == "JOB_STATE_CANCELLED":
        raise CancelledError(f"job {name} was cancelled: {reason}")
    if _runs_function(job) and (error := _download_exception(client, job)) is not None:
        return error
    try:
        log = client.request("GET", f"/jobs/{quote(name, safe='')}/logs?tail_lines={_LOG_TAIL_LINES}").decode(errors="replace")
    except LlmosError:
        log = ""  # the log is unavailable, for example because the node was lost
    missing = _MISSING_PYTHON_ERROR.search(f"{reason}\n{log}")
    if missing:
        missing_part = missing["program"] or f"the Python package llmos in {missing['python']}"
        hint = "make the Python environment from which you submit available on the nodes, at the same path"
        return LlmosError(f"job {name} failed: {missing_part} was not found on the job's node\nhint: {hint}", 2)
    log_tail = f"\nlast lines of the log:\n{log.rstrip()}" if log.strip() else ""
    return LlmosError(f"job {name} failed: {reason}{log_tail}", int(job.get("exit_code") or 1))
