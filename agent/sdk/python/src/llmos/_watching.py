"""Telling of jobs when they have ended: one thread looks after all that this process wants to hear of."""

from __future__ import annotations

import contextlib
import logging
import threading
from concurrent.futures import CancelledError, Future, InvalidStateError
from typing import TYPE_CHECKING, Any, Callable, Dict, List

from ._error import LlmosError

if TYPE_CHECKING:
    from ._client import Job

_LOOK_S = 0.05  # between two looks at the jobs, growing
_LOOK_MOST_S = 2.0

_Callback = Callable[["Job"], object]


class _Watch:
    """The jobs that are watched, with who wants to hear of each."""

    def __init__(self) -> None:
        self._wanted: Dict[Job, List[_Callback]] = {}
        self._news = threading.Condition()
        self._runs = False

    def add(self, job: Job, function: _Callback) -> None:
        with self._news:
            self._wanted.setdefault(job, []).append(function)
            if not self._runs:
                self._runs = True
                threading.Thread(target=self._run, name="llmos-jobs", daemon=True).start()
            self._news.notify()

    def _run(self) -> None:
        from ._waiting import ended_of

        pause = _LOOK_S
        while True:
            with self._news:
                if not self._wanted:
                    self._runs = False
                    return
                jobs = list(self._wanted)
            try:
                over = ended_of(jobs)
            except LlmosError:  # the cluster does not answer now, or one of them is forgotten
                over = [job for job in jobs if _forgotten(job)]
            for job in over:
                with self._news:
                    functions = self._wanted.pop(job)
                for function in functions:
                    _call(function, job)
            with self._news:
                pause = _LOOK_S if over or self._news.wait(pause) else min(pause * 1.5, _LOOK_MOST_S)


def _forgotten(job: Job) -> bool:
    """Whether nobody knows a job any more. Who asks for it then is told so."""
    try:
        return job.done()
    except LlmosError as e:
        return e.code == 3


def _call(function: _Callback, job: Job) -> None:
    try:
        function(job)
    except Exception:
        logging.getLogger("llmos").exception("a done callback of job %s raised an exception", job.id)


_watch = _Watch()


def call_when_done(job: Job, function: _Callback) -> None:
    """Has a function called with a job that has ended."""
    if job.done():
        _call(function, job)
    else:
        _watch.add(job, function)


class _JobFuture(Future):  # type: ignore[type-arg]  # Python 3.9 takes no argument here at run time
    """A future that completes when a job finishes. Cancelling the future cancels the job."""

    def __init__(self, job: Job) -> None:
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

    def settle(self, job: Job) -> None:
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


def future_of(job: Job) -> Future[Any]:
    """A future that gets the value of a job, or its exception."""
    future = _JobFuture(job)
    call_when_done(job, future.settle)
    return future
