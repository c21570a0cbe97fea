"""How a job has ended, and what the function that it ran has given or raised."""

from __future__ import annotations

import pickle
import re
import time
from concurrent.futures import CancelledError
from typing import Any, Dict, Optional
from urllib.parse import quote

from ._error import LlmosError, timeout_error
from ._packing import VALUE_FILE, WORKER_ARGUMENTS
from ._raised import MAX_FILE_BYTES, decode, decode_log
from ._servers import Servers, found

ENDED = ("succeeded", "failed", "cancelled")

_FIELDS = "job.id,job.state,job.exit_code,job.reason,job.epoch,job.unkept,job.spec.kind,job.spec.roles.command"
_LOADED_MOST = 1 << 30  # bytes of a value that are taken into memory
_PAUSE_S = 0.05
_LAST_LINES = 5  # of a log, that are told

# What a node says that has not the Python by which a function was sent, or not this package in it.
_MISSING = re.compile(r"command \"(?P<program>[^\"]*)\" was not found on node|^(?P<python>/\S+): .*No module named 'llmos'", re.M)


def view(servers: Servers, job: str) -> Dict[str, Any]:
    """What is asked of a job here, as the HTTP API says it."""
    return servers.json(f"/jobs/{quote(job, safe='')}?fields={_FIELDS}")


def ended(servers: Servers, job: str, timeout: Optional[float]) -> Optional[Dict[str, Any]]:
    """Stays until a job has ended, and gives it. None: it is a service or cron job, which has no end."""
    until = None if timeout is None else time.monotonic() + timeout
    now = view(servers, job)
    while not _over(now):
        if now["job"]["state"] == "JOB_STATE_SCHEDULED" or now["job"].get("spec", {}).get("kind") == "JOB_KIND_SERVICE":
            return None
        if until is not None and time.monotonic() >= until:
            raise timeout_error(f"job {job} did not finish within {timeout} seconds")
        servers.watch(f"/jobs/{quote(now['job']['id'], safe='')}:watch", until)
        now = view(servers, now["job"]["id"])
        if not _over(now):
            time.sleep(_PAUSE_S)  # the stream ended early
    return now


def _over(now: Dict[str, Any]) -> bool:
    return str(now["job"]["state"])[len("JOB_STATE_") :].lower() in ENDED


def outcome(job: str, timeout: Optional[float]) -> Any:
    """The value of the function that a job has run; raises what the function raised."""
    servers = found()
    end = ended(servers, job, timeout)
    if end is None:
        raise LlmosError(f"job {job} is a service or a cron job, so it has no return value", 2)
    if end["job"]["state"] != "JOB_STATE_SUCCEEDED":
        raise _failure(servers, end["job"])
    return _value(servers, end["job"])


def raised(job: str, timeout: Optional[float]) -> Optional[BaseException]:
    """The exception that outcome would raise of a job that has ended."""
    servers = found()
    end = ended(servers, job, timeout)
    if end is None:
        raise LlmosError(f"job {job} is a service or a cron job, so it does not finish", 2)
    if end["job"]["state"] == "JOB_STATE_SUCCEEDED":
        return None
    return _failure(servers, end["job"])


def _value(servers: Servers, job: Dict[str, Any]) -> Any:
    name = str(job["id"])
    if job.get("unkept"):
        raise LlmosError(f"the return value of job {name} was not stored: {job['unkept']}", 7)
    try:
        held, pickled = servers.file(f"/jobs/{quote(name, safe='')}/outputs/", VALUE_FILE, _LOADED_MOST)
    except LlmosError as e:
        if e.code == 3:
            raise LlmosError(
                f"job {name} has no return value: the job ran a command, or the value was deleted\nhint: use llmos.Job({name!r}).wait() or .logs()", 3,
            ) from None
        raise
    if pickled is None:
        raise LlmosError(
            f"the return value of job {name} is larger than {_LOADED_MOST >> 30} GiB, which is the limit for loading it into memory"
            f"\nhint: download {VALUE_FILE} with llmos data pull {held}, and read the file with pickle.load", 7,
        )  # fmt: skip
    return pickle.loads(pickled)


def _stored_exception(servers: Servers, job: Dict[str, Any]) -> Optional[BaseException]:
    """Return the exception in the output of a failed job, or `None` if the job has no such output."""
    name = str(job["id"])
    try:
        _, content = servers.file(f"/jobs/{quote(name, safe='')}/outputs/", VALUE_FILE, MAX_FILE_BYTES)
    except LlmosError as e:
        if e.code == 5:  # a server or node is unreachable, and a later call can succeed
            raise
        return None
    return decode(content or b"", name, int(job.get("epoch", 0)))


def _runs_function(job: Dict[str, Any]) -> bool:
    return any(role.get("command", [])[1:] == WORKER_ARGUMENTS for role in job.get("spec", {}).get("roles", []))


def _failure(servers: Servers, job: Dict[str, Any]) -> BaseException:
    """Return the function's exception, or an error that explains the failure. Raise `CancelledError` for a cancelled job."""
    name, reason = str(job["id"]), str(job.get("reason", ""))
    if job["state"] == "JOB_STATE_CANCELLED":
        raise CancelledError(f"job {name} was cancelled: {reason}")
    if _runs_function(job) and (error := _stored_exception(servers, job)) is not None:
        return error
    try:
        log = servers.ask("GET", f"/jobs/{quote(name, safe='')}/logs?tail_lines={_LAST_LINES}").decode(errors="replace")
    except LlmosError:
        log = ""  # its node is gone
    if (error := decode_log(log, name)) is not None:
        return error
    missing = _MISSING.search(f"{reason}\n{log}")
    if missing:
        what = missing["program"] or f"the Python package llmos in {missing['python']}"
        hint = "make the Python environment from which you submit available on the nodes, at the same path"
        return LlmosError(f"job {name} failed: {what} was not found on the job's node\nhint: {hint}", 2)
    last = f"\nlast lines of the log:\n{log.rstrip()}" if log.strip() else ""
    return LlmosError(f"job {name} failed: {reason}{last}", int(job.get("exit_code") or 1))
