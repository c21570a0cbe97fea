"""Runs callbacks and completes futures when jobs finish. One background thread polls all jobs."""

from __future__ import annotations

import contextlib
import logging
import threading
from concurrent.futures import CancelledError, Future, InvalidStateError
from typing import Any, Callable, Dict, List

from ._error import LlmosError
from ._polling import JobHandle, JobT, filter_finished

_POLL_INTERVAL_S = 0.05  # first interval between polls; grows while no job finishes
_MAX_POLL_INTERVAL_S = 2.0

_Callback = Callable[[Any], object]  # receives the job for which it was registered


class _JobWatcher:
    """Polls jobs in a background thread, and runs the callbacks of each job that finishes."""

    def __init__(self) -> None:
        self._callbacks: Dict[JobHandle, List[_Callback]] = {}
        self._job_added = threading.Condition()
        self._polling = False

    def add(self, job: JobHandle, function: _Callback) -> None:
        with self._job_added:
            self._callbacks.setdefault(job, []).append(function)
            if not self._polling:
                self._polling = True
                threading.Thread(target=self._poll_jobs, name="llmos-jobs", daemon=True).start()
            self._job_added.notify()

    def _poll_jobs(self) -> None:
        interval = _POLL_INTERVAL_S
        while True:
            with self._job_added:
                if not self._callbacks:
                    self._polling = False
                    return
                jobs = list(self._callbacks)
            try:
                finished = filter_finished(jobs)
            except LlmosError:  # the cluster is unreachable, or one of the jobs no longer exists
                finished = [job for job in jobs if _is_finished_or_deleted(job)]
            for job in finished:
                with self._job_added:
                    functions = self._callbacks.pop(job)
                for function in functions:
                    _run_callback(function, job)
            with self._job_added:
                interval = _POLL_INTERVAL_S if finished or self._job_added.wait(interval) else min(interval * 1.5, _MAX_POLL_INTERVAL_S)


def _is_finished_or_deleted(job: JobHandle) -> bool:
    """Return whether a job has finished or no longer exists.

    The callbacks of a deleted job still run, and get a "not found" error when they query the job.
    """
    try:
        return job.done()
    except LlmosError as e:
        return e.code == 3


def _run_callback(function: _Callback, job: JobHandle) -> None:
    try:
        function(job)
    except Exception:
        logging.getLogger("llmos").exception("a done callback of job %s raised an exception", job.id)


_watcher = _JobWatcher()


def call_when_done(job: JobT, function: Callable[[JobT], object]) -> None:
    """Call `function(job)` when the job finishes, or immediately if the job has already finished."""
    if job.done():
        _run_callback(function, job)
    else:
        _watcher.add(job, function)


class _JobFuture(Future):  # type: ignore[type-arg]  # Future is not subscriptable in Python 3.9
    """A future that completes when a job finishes. Cancelling the future cancels the job."""

    def __init__(self, job: JobHandle) -> None:
        super().__init__()
        self._job = job
        self._notified = threading.Lock()  # acquired once, by the thread that wakes the waiters

    def cancel(self) -> bool:
        if self.done():
            return self.cancelled()
        state = self._job.state
        if state in ("succeeded", "failed"):
            return False
        if state != "cancelled":
            self._job.stop()
        return self._set_cancelled()

    def running(self) -> bool:
        return not self.done() and self._job.running()

    def _set_cancelled(self) -> bool:
        if not super().cancel():
            return False
        if self._notified.acquire(blocking=False):
            self.set_running_or_notify_cancel()  # concurrent.futures.wait returns only after this call
        return True

    def copy_outcome(self, job: JobHandle) -> None:
        """Copy the outcome of the finished job to the future, unless the future was cancelled."""
        if self.done():
            return
        with contextlib.suppress(InvalidStateError):  # another thread cancelled the future
            try:
                value = job.result()
            except BaseException as e:
                # A function can also raise CancelledError. Its exception has a remote traceback as the cause.
                if isinstance(e, CancelledError) and e.__cause__ is None:
                    self._set_cancelled()
                else:
                    self.set_exception(e)
            else:
                self.set_result(value)


def create_future(job: JobHandle) -> Future[Any]:
    """Return a future that completes with the job's return value or exception."""
    future = _JobFuture(job)
    call_when_done(job, future.copy_outcome)
    return future
