"""Submits jobs, and provides the `Job` handle that tracks a submitted job."""

from __future__ import annotations

import json
import os
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Callable, Dict, Iterable, Iterator, List, Mapping, Optional, Sequence, Union
from urllib.parse import quote

from ._api_client import try_get_client
from ._callbacks import call_when_done, create_future
from ._cli import cli_output, flags, run_cli, stream_cli_lines
from ._data import _PathLike as _PathLike
from ._data import pull
from ._error import LlmosError, timeout_error
from ._job_result import FINAL_STATES, fetch_exception, fetch_job, fetch_result, wait_for_job

if TYPE_CHECKING:
    from concurrent.futures import Future

_CANCEL_POLL_S = 0.01  # first interval at which Job.cancel polls the state; doubles after each poll
_MAX_CANCEL_POLL_S = 0.5


@dataclass(frozen=True)
class Result:
    """The outcome of a finished job. `Job.wait` returns this object."""

    job_id: str
    """The ID of the job."""
    state: str
    """The final state: `"succeeded"`, `"failed"` or `"cancelled"`."""
    exit_code: int
    """The exit code of the first task that failed. The value is 0 for a job that succeeded or was cancelled."""
    reason: str
    """A message that explains why the job ended."""
    attempts: int
    """The number of times that llmos started the job."""

    @property
    def ok(self) -> bool:
        """`True` if the job succeeded."""
        return self.state == "succeeded"


@dataclass(frozen=True)
class Job:
    """A handle to a submitted job. `llmos.run` and `llmos.submit` return this object.

    To get a handle to an existing job, pass the job's ID, as in `llmos.Job("train-1")`.
    """

    id: str
    """The ID of the job."""

    @property
    def job_id(self) -> str:
        """An alias of `id`, for compatibility with submitit."""
        return self.id

    def logs(self, *, rank: Optional[int] = None, tail: int = 0, attempt: int = 0, failed: bool = False) -> str:
        """Return the job's standard output, followed by its standard error.

        If the job has several ranks, each line starts with the rank. In a job array, each line starts with the array
        index.

        - `rank`: Return only the output of this rank.
        - `tail`: Return only the last `tail` lines of the output. The default, 0, returns all lines.
        - `attempt`: Return the output of this attempt. The default, 0, selects the latest attempt.
        - `failed`: For a job array, omit the indices that succeeded.
        """
        completed = self._run_cli_checked(self._logs_arguments(rank, tail, attempt) + ["--failed"] * failed)
        return completed.stdout + completed.stderr

    def stdout(self) -> str:
        """Return the standard output of the job's latest attempt."""
        return self._run_cli_checked(self._logs_arguments(None, 0, 0)).stdout

    def stderr(self) -> str:
        """Return the standard error of the job's latest attempt."""
        return self._run_cli_checked(self._logs_arguments(None, 0, 0)).stderr

    def _run_cli_checked(self, arguments: Sequence[str]) -> "subprocess.CompletedProcess[str]":
        completed = run_cli(arguments)
        if completed.returncode != 0:
            raise LlmosError(completed.stderr.strip(), completed.returncode)
        return completed

    def follow(self, *, rank: Optional[int] = None, tail: int = 0, attempt: int = 0) -> Iterator[str]:
        """Yield the job's log lines as they are written, until the job finishes.

        The lines have no trailing newline. The arguments have the same meaning as in `Job.logs`. If the job does not
        exist, the iterator raises `LlmosError`.
        """
        self.done()  # raises for an unknown job, so that the CLI's error message is not yielded as a log line
        try:
            with stream_cli_lines([*self._logs_arguments(rank, tail, attempt), "--follow"]) as lines:
                for line in lines:
                    yield line.rstrip("\n")
        except LlmosError:
            if self.state not in ("failed", "cancelled"):  # otherwise, the CLI exited with the job's exit code
                raise

    def _logs_arguments(self, rank: Optional[int], tail: int, attempt: int) -> List[str]:
        arguments = ["logs", self.id]
        if rank is not None:
            arguments += ["--rank", str(rank)]
        if tail:
            arguments += ["--tail", str(tail)]
        if attempt:
            arguments += ["--attempt", str(attempt)]
        return arguments

    @property
    def state(self) -> str:
        """The current state of the job. Every access queries the cluster.

        The value is `"pending"`, `"running"`, `"stopping"`, `"succeeded"`, `"failed"`, `"cancelled"`, or `"scheduled"`
        for a cron job.
        """
        client = try_get_client()
        fields = fetch_job(client, self.id)["job"] if client else self._fetch_explanation()
        return _parse_state(str(fields.get("state", "")))

    def done(self) -> bool:
        """Return `True` if the job has succeeded, has failed or was cancelled. The call does not wait for the job."""
        return self.state in FINAL_STATES

    def running(self) -> bool:
        """Return `True` if the job is running or stopping."""
        return self.state in ("running", "stopping")

    def cancelled(self) -> bool:
        """Return `True` if the job was cancelled."""
        return self.state == "cancelled"

    def wait(self, timeout: Optional[float] = None) -> Result:
        """Block until the job finishes, and return its `Result`.

        A failed job does not raise an exception, so check `Result.ok`. If `timeout` seconds pass first, the call raises
        `TimeoutError` and the job keeps running.
        """
        client = try_get_client()
        if client:
            response = wait_for_job(client, self.id, timeout)
            if response is not None:
                return _parse_result(response)
        elif timeout is not None and self.done():
            # The job has finished, so do not time out while the CLI starts and prints the result.
            timeout = None
        try:
            completed = run_cli(["wait", "-o", "json", self.id], timeout)
        except subprocess.TimeoutExpired:
            raise timeout_error(f"job {self.id} did not finish within {timeout} seconds") from None
        if not completed.stdout.strip():
            raise LlmosError(completed.stderr.strip(), completed.returncode)
        return _parse_result(json.loads(completed.stdout))

    def result(self, timeout: Optional[float] = None) -> Any:
        """Wait for a function that `llmos.submit` started, and return the function's return value.

        If the function raised an exception, this method raises that exception. If the job was cancelled, this method
        raises `concurrent.futures.CancelledError`. If `timeout` seconds pass first, the call raises `TimeoutError` and
        the job keeps running.
        """
        return fetch_result(self.id, timeout)

    def exception(self, timeout: Optional[float] = None) -> Optional[BaseException]:
        """Wait for the job, and return the exception that `Job.result` would raise, or `None` if the job succeeded.

        If the job was cancelled, this method raises `concurrent.futures.CancelledError`. If `timeout` seconds pass
        first, the call raises `TimeoutError` and the job keeps running.
        """
        return fetch_exception(self.id, timeout)

    def add_done_callback(self, function: Callable[[Job], object]) -> None:
        """Call `function(job)` in a background thread when the job finishes.

        If the job has already finished, the callback runs immediately. The SDK logs any exception that the callback
        raises.
        """
        call_when_done(self, function)

    def future(self) -> "Future[Any]":
        """Return a `concurrent.futures.Future` for the job.

        Use the future with functions such as `concurrent.futures.wait` and `asyncio.wrap_future`. Cancelling the future
        cancels the job.
        """
        return create_future(self)

    def why(self) -> str:
        """Return a message that explains the state of the job, such as the reason why the job is pending."""
        return str(self._fetch_explanation().get("reason", ""))

    def pull(self, directory: Optional[_PathLike] = None, *, rank: int = 0, force: bool = False) -> Path:
        """Download the files that the job wrote, as `llmos pull` does, and return their directory.

        The default directory is named after the job's ID. With `force`, the directory can already contain files.
        """
        target = Path(self.id if directory is None else directory)
        pull(f"job://{self.id}", target, rank=rank, force=force)
        return target

    def failed_indices(self) -> List[int]:
        """Return the indices of a job array that failed or were cancelled, in ascending order."""
        return list(_parse_indices(str(self._fetch_explanation().get("failed_indices", ""))))

    def _fetch_explanation(self) -> Dict[str, Any]:
        client = try_get_client()
        if client:
            return client.get_json(f"/jobs/{quote(self.id, safe='')}:explain")
        explanation: Dict[str, Any] = json.loads(cli_output(["why", "-o", "json", self.id]))
        return explanation

    def stop(self) -> None:
        """Stop the job. The call does not wait for the tasks to exit."""
        client = try_get_client()
        if client:
            client.request("POST", f"/jobs/{quote(self.id, safe='')}:stop", b"{}", {"Content-Type": "application/json"})
        else:
            cli_output(["stop", self.id])

    def cancel(self) -> bool:
        """Stop the job, wait until its tasks have exited, and return `True` if the job was cancelled.

        If the job has already succeeded or failed, return `False`. To stop a job without waiting, use `Job.stop`.
        """
        if not self.done():
            self.stop()
        interval = _CANCEL_POLL_S
        while (state := self.state) not in FINAL_STATES:
            time.sleep(interval)
            interval = min(2 * interval, _MAX_CANCEL_POLL_S)
        return state == "cancelled"


def _parse_state(state: str) -> str:
    return state[len("JOB_STATE_") :].lower()


def _parse_result(response: Mapping[str, Any]) -> Result:
    job: Dict[str, Any] = response["job"]
    return Result(
        job_id=str(job["id"]),
        state=_parse_state(str(job["state"])),
        exit_code=int(job.get("exit_code", 0)),
        reason=str(job.get("reason", "")),
        attempts=int(job.get("epoch", 0)),
    )


def _parse_indices(text: str) -> Iterator[int]:
    """Yield the array indices in a string that llmos prints, such as "1-5,8,10-20:2"."""
    for part in filter(None, text.split(",")):
        span, _, step = part.partition(":")
        first, _, last = span.partition("-")
        yield from range(int(first), int(last or first) + 1, int(step or 1))


def _join_values(values: Iterable[object]) -> str:
    """Return the values of a parameter in the syntax of --param. A string is one value."""
    items = [values] if isinstance(values, str) else values
    return ",".join(str(item).replace(",", "\\,") for item in items)


def run(
    job: Union[_PathLike, Sequence[str], None] = None,
    *,
    again: Union[Job, str, None] = None,
    name: Optional[str] = None,
    role: Optional[str] = None,
    tasks: Union[int, str, None] = None,
    gpus: Union[int, str, None] = None,
    cpu: Union[int, str, None] = None,
    memory: Optional[str] = None,
    framework: Optional[str] = None,
    queue: Optional[str] = None,
    retries: Optional[int] = None,
    array: Union[int, str, Iterable[int], None] = None,
    after: Union[Job, str, Iterable[Union[Job, str]]] = (),
    workdir: Optional[_PathLike] = None,
    env: Optional[Mapping[str, str]] = None,
    params: Optional[Mapping[str, Iterable[object]]] = None,
    inputs: Union[str, Sequence[str]] = (),
    save: Union[str, Sequence[str]] = (),
    volumes: Union[str, Sequence[str]] = (),
    options: Sequence[str] = (),
    request_id: Optional[str] = None,
) -> Job:
    """Submit a job file or a command, and return a `Job` without waiting for the job to start.

    The function runs the `llmos` binary, which must be in `PATH` or in the environment variable `LLMOS_PROGRAM`. Pass
    the path of a job file, or a command as a list of arguments::

        llmos.run("train.yaml", gpus=2, env={"LR": "1e-4"})
        llmos.run(["python", "train.py"], tasks=4, gpus=1, framework="pytorch")

    Each keyword argument sets the `llmos run` flag of the same name, and overrides the job file. These arguments need
    more explanation:

    - `role`: In a job with several roles, the role to which arguments such as `gpus` and `env` apply.
    - `tasks`, `gpus`: A number, or a range such as `"2..8"`.
    - `array`: The number of jobs in a job array, a list of indices such as `[3, 7, 10]`, or a string such as
      `"1-5,8,10-20:2%4"`. The suffix `%4` runs at most 4 jobs at the same time.
    - `after`: The jobs that must succeed before this job starts. With `"JOB:each"`, each array index waits only for the
      same index of the array `JOB`.
    - `again`: An earlier job to submit again. The other arguments override the settings of the earlier job. For a job
      array, only the indices that did not succeed run again.
    - `params`: The parameters of a sweep, such as `{"lr": [1e-3, 1e-4]}`.
    - `inputs`, `save`: One or more values of `--input` and `--save`.
    - `volumes`: One or more volumes to mount, each as `NAME` or `NAME:PATH`.
    - `options`: Additional command-line arguments for `llmos run`.

    This example runs two dependent job arrays, and retries failed indices with more memory::

        align = llmos.run(["python", "align.py"], array=[3, 7, 10])
        count = llmos.run(["python", "count.py"], array=[3, 7, 10], after=f"{align.id}:each")
        if not align.wait().ok:
            llmos.run(again=align, memory="32Gi")
    """
    arguments = ["run", "-o", "json"]
    if array is not None and not isinstance(array, (int, str)):
        array = f"[{','.join(map(str, array))}]"  # "[5]" means only index 5, but "5" means five jobs
    for flag, value in (
        ("--again", again.id if isinstance(again, Job) else again),
        ("--name", name), ("--tasks", tasks), ("--gpus", gpus), ("--cpu", cpu), ("--memory", memory), ("--framework", framework),
        ("--role", role), ("--queue", queue), ("--retries", retries), ("--array", array),
        ("--workdir", None if workdir is None else Path(workdir)), ("--request-id", request_id),
    ):  # fmt: skip
        if value is not None:
            arguments += [flag, str(value)]
    for dependency in [after] if isinstance(after, (Job, str)) else after:
        arguments += ["--after", dependency.id if isinstance(dependency, Job) else dependency]
    for variable, text in (env or {}).items():
        arguments += ["--env", f"{variable}={text}"]
    arguments += flags(param={key: _join_values(values) for key, values in (params or {}).items()}, input=inputs, save=save)
    arguments += flags(volume=volumes)
    arguments += options
    if isinstance(job, (str, os.PathLike)):
        arguments.append(os.fspath(job))
    elif job is not None or again is None:
        if not job:
            raise ValueError("nothing to run: pass a command as a list of arguments, the path of a job file, or again=JOB")
        arguments += ["--", *job]
    return Job(str(json.loads(cli_output(arguments, print_warnings=True))["job_id"]))
