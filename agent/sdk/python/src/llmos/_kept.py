"""Implements `llmos.restartable`, which keeps a process alive when another rank fails.

The process leaves the failed attempt, waits, and joins the job's next attempt.

cloudpickle serializes the wrapper of a decorated function by value. Stored pickles therefore refer
to this module and to `_stand_by`, `_may_be_kept`, `_Attempt` and `_Attempt.survives`. Do not rename
or move those definitions.
"""

from __future__ import annotations

import functools
import gc
import http.client
import json
import os
import re
import socket
import sys
import threading
import time
import traceback
from typing import Any, Callable, Dict, Optional, Set, Tuple, TypeVar, cast

from . import _task

F = TypeVar("F", bound=Callable[..., Any])

_SPARE_VARIABLE = "LLMOS_SPARE_OF"
_RETRY_DELAY_S = 0.02  # first delay before retrying an unreachable agent; doubles each time
_MAX_RETRY_DELAY_S = 1.0
_ABORT_INTERVAL_S = 0.5  # interval between aborts, until the function leaves an ended attempt
_GLOO_CONNECTION_ERROR = re.compile(r"gloo.*(Connection (closed|reset|refused)|(Read|Write) error|Timed out|Socket (closed|unexpectedly))", re.S | re.I)


def restartable(function: F) -> F:
    """Decorate a training function, so that the process survives the failure of another rank.

    The decorator takes effect in a job that sets `on_failure: replace`. After another rank fails, the SDK calls the
    function again with the same arguments, as a rank of the next attempt. On each new call, the function must
    initialize distributed training again and load `llmos.resume_path()`. Imported modules, compiled code and data that
    you loaded outside the function stay in memory.

    The SDK discards the function's local variables and all process groups between calls. Create the model, its wrappers
    and the optimizer inside the function. If the function raises an exception that is unrelated to another rank's
    failure, the exception propagates as usual.

    The SDK calls the function only once if the job does not set `on_failure: replace`, or if a launcher such as
    `torchrun` started the process. In a warm spare (a standby process that the `spares` field requests), the first call
    waits until the spare replaces a failed rank.
    """

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if os.environ.get(_SPARE_VARIABLE):
            _stand_by()
        if not _may_be_kept():
            return function(*args, **kwargs)
        while True:
            with _Attempt() as attempt:
                try:
                    return function(*args, **kwargs)
                except Exception as error:
                    if not attempt.survives(error):
                        raise

    return cast(F, wrapper)


def _stand_by() -> None:
    """Block until this spare process replaces a failed rank. Exit if the spare is no longer needed."""
    print(f"llmos: this spare is waiting to replace a failed rank of job {os.environ[_SPARE_VARIABLE]}", file=sys.stderr, flush=True)
    status, _ = _AgentRequest("/v1/attempt/watch").send()
    if status != 204 or not _join_next_attempt(""):
        raise SystemExit("llmos: this spare is no longer needed")


def _may_be_kept() -> bool:
    """Return whether llmos can reuse this process in the job's next attempt.

    A process that a launcher such as `torchrun` started cannot be reused, because the launcher
    assigns the ranks and owns the rendezvous store.
    """
    launched = _task.task().local_world_size > 1 or os.environ.get("TORCHELASTIC_USE_AGENT_STORE") == "True"
    return bool(os.environ.get("LLMOS_API")) and not launched


class _AgentRequest:
    """A long-polling request to the local agent. The request is retried if the agent restarts."""

    def __init__(self, path: str, **body: str) -> None:
        self._path, self._body = path, json.dumps({"task_id": _task.task().task_id, **body})
        self._socket: Optional[socket.socket] = None
        self._cancelled = False

    def send(self) -> Tuple[int, bytes]:
        """Send the request, and return the HTTP status and the body of the response.

        The status is 0 if the request was cancelled or the task received `SIGTERM`.
        """
        delay = _RETRY_DELAY_S
        while not self._cancelled and not _task.should_stop():
            try:
                with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as self._socket:
                    self._socket.connect(os.environ["LLMOS_API"])
                    if self._cancelled:
                        break
                    agent = http.client.HTTPConnection("llmos")
                    agent.sock, delay = self._socket, _RETRY_DELAY_S
                    agent.request("POST", self._path, self._body)
                    response = agent.getresponse()
                    return response.status, response.read()
            except (OSError, http.client.HTTPException):
                time.sleep(delay)
                delay = min(2 * delay, _MAX_RETRY_DELAY_S)
        return 0, b""

    def cancel(self) -> None:
        self._cancelled = True
        _shut_down_socket(self._socket)


class _Attempt:
    """Wraps one call of the training function. A background thread waits for the attempt to end."""

    def __init__(self) -> None:
        self._earlier_sockets = set(_list_sockets())
        self._watch = _AgentRequest("/v1/attempt/watch")
        self._ended = self._rejected = False
        self._left = threading.Event()
        self._abort_lock = threading.Lock()

    def __enter__(self) -> _Attempt:
        threading.Thread(target=self._abort_when_ended, name="llmos-attempt", daemon=True).start()
        return self

    def __exit__(self, *_: Any) -> None:
        with self._abort_lock:
            self._left.set()
        self._watch.cancel()

    def _abort_when_ended(self) -> None:
        status, _ = self._watch.send()
        self._ended, self._rejected = status == 204, status >= 400
        # The training function may be blocked in a collective operation with an unreachable host,
        # so abort its collectives until the function returns.
        while self._ended:
            with self._abort_lock:
                if self._left.is_set():
                    return
                _abort_collectives(self._earlier_sockets)
            self._left.wait(_ABORT_INTERVAL_S)

    def survives(self, error: Exception) -> bool:
        """Leave the attempt after `error`, and wait for the next attempt.

        Return `False` if the process cannot continue and the caller must raise the error.
        """
        if self._rejected or _task.should_stop() or not (self._ended or _is_peer_failure(error)):
            return False
        reason = f"{type(error).__name__}: {error}".splitlines()[0][:400]
        print(f"llmos: rank {_task.rank()} left attempt {_task.epoch()} and is waiting for the next attempt ({reason})", file=sys.stderr, flush=True)
        with self._abort_lock:
            self._left.set()
            _abort_collectives(self._earlier_sockets)
        _clear_tracebacks(error)
        _destroy_process_groups()
        return _join_next_attempt(reason)


def _join_next_attempt(reason: str) -> bool:
    """Wait until the agent assigns a new task to this process, and load the task's environment.

    Return `False` if llmos does not reuse the process.
    """
    status, body = _AgentRequest("/v1/attempt/next", error=reason).send()
    if status != 200:
        return False
    for name in [name for name in os.environ if name.startswith(("LLMOS_RESUME", _SPARE_VARIABLE))]:
        del os.environ[name]
    os.environ.update(json.loads(body)["variables"])
    _task.clear_cached_task()
    return True


def _is_peer_failure(error: Optional[BaseException]) -> bool:
    """Return whether `error` or one of its causes is the failure of a collective operation.

    Gloo errors have no dedicated type, so the function recognizes them by their message.
    """
    hub, distributed = sys.modules.get("llmos._hub"), sys.modules.get("torch.distributed")
    error_types = tuple(error_type for error_type in (getattr(hub, "RankError", None), getattr(distributed, "DistError", None)) if error_type is not None)
    return any(
        isinstance(cause, error_types) or (isinstance(cause, RuntimeError) and _GLOO_CONNECTION_ERROR.search(str(cause)))
        for cause in _error_chain(error)
    )


def _error_chain(error: Optional[BaseException]) -> list[BaseException]:
    chain: list[BaseException] = []
    while error is not None and not any(error is seen for seen in chain):
        chain.append(error)
        error = error.__cause__ or error.__context__
    return chain


def _clear_tracebacks(error: BaseException) -> None:
    """Clear the local variables in the error's tracebacks, to free the model and its GPU memory."""
    for cause in _error_chain(error):
        traceback.clear_frames(cause.__traceback__)


def _list_sockets() -> Dict[str, int]:
    """Return this process's socket descriptors, keyed by their /proc names such as "socket:[123]"."""
    found = {}
    for fd in os.listdir("/proc/self/fd"):
        try:
            name = os.readlink(f"/proc/self/fd/{fd}")
        except OSError:
            continue  # the descriptor was closed after the directory was listed
        if name.startswith("socket:"):
            found[name] = int(fd)
    return found


def _abort_collectives(earlier_sockets: Set[str]) -> None:
    """Make all running collective operations of this process fail.

    Gloo has no abort function and does not expose its connections. This function therefore shuts
    down every TCP connection that native code opened during this attempt.
    """
    distributed: Any = sys.modules.get("torch.distributed")
    if distributed is not None and distributed.is_available() and distributed.is_initialized() and "nccl" in distributed.get_backend():
        abort = getattr(distributed.distributed_c10d, "_abort_process_group", None)  # available since PyTorch 2.6
        if abort is not None:
            abort()
    collective: Any = sys.modules.get("llmos.collective")
    if collective is not None:
        collective.interrupt()
    new = {name: fd for name, fd in _list_sockets().items() if name not in earlier_sockets}
    if not new:
        return
    python_fds = {candidate.fileno() for candidate in gc.get_referrers(*_class_and_subclasses(socket.socket)) if isinstance(candidate, socket.socket)}
    for name, fd in new.items():
        if fd not in python_fds:
            _shut_down_tcp_connection(name, fd)


def _class_and_subclasses(cls: type) -> list[type]:
    subclasses: list[type] = cls.__subclasses__()
    return [cls, *(descendant for subclass in subclasses for descendant in _class_and_subclasses(subclass))]


def _shut_down_tcp_connection(name: str, fd: int) -> None:
    try:
        copy = os.dup(fd)
    except OSError:
        return
    try:
        if os.readlink(f"/proc/self/fd/{copy}") != name:  # another file has reused the descriptor number
            return
        connection = socket.socket(fileno=copy)
        try:
            if connection.family in (socket.AF_INET, socket.AF_INET6) and connection.type == socket.SOCK_STREAM and connection.getpeername():
                _shut_down_socket(connection)
        finally:
            connection.detach()
    except OSError:
        pass  # the socket is a listener, or is already disconnected
    finally:
        os.close(copy)


def _shut_down_socket(connection: Optional[socket.socket]) -> None:
    try:
        if connection is not None:
            connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass  # the socket is already closed


def _destroy_process_groups() -> None:
    collective: Any = sys.modules.get("llmos.collective")
    if collective is not None:
        collective.close()
    distributed: Any = sys.modules.get("torch.distributed")
    if distributed is not None and distributed.is_available() and distributed.is_initialized():
        distributed.destroy_process_group()
    gc.collect()
