"""A process that is kept when another rank is lost: it leaves its attempt, waits, and joins the next."""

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

_SPARE = "LLMOS_SPARE_OF"
_AGAIN_S = 0.02  # until an agent that does not answer is asked again
_AGAIN_MAX_S = 1.0
_CUT_EVERY_S = 0.5  # while a program has not left an attempt that is over
_GLOO = re.compile(r"gloo.*(Connection (closed|reset|refused)|(Read|Write) error|Timed out|Socket (closed|unexpectedly))", re.S | re.I)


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
    def again(*args: Any, **kwargs: Any) -> Any:
        if os.environ.get(_SPARE):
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

    return cast(F, again)


def _stand_by() -> None:
    """Returns when this process has become a rank, and ends it when it never will."""
    print(f"llmos: this spare is waiting to replace a failed rank of job {os.environ[_SPARE]}", file=sys.stderr, flush=True)
    status, _ = _Question("/v1/attempt/watch").ask()
    if status != 204 or not _take_next(""):
        raise SystemExit("llmos: this spare is no longer needed")


def _may_be_kept() -> bool:
    """A launcher has numbered its processes itself, and holds the store at which they meet."""
    launched = _task.task().local_world_size > 1 or os.environ.get("TORCHELASTIC_USE_AGENT_STORE") == "True"
    return bool(os.environ.get("LLMOS_API")) and not launched


class _Question:
    """A request that the agent answers when there is something to say. It outlasts a restart of the agent."""

    def __init__(self, path: str, **body: str) -> None:
        self._path, self._body = path, json.dumps({"task_id": _task.task().task_id, **body})
        self._wire: Optional[socket.socket] = None
        self._dropped = False

    def ask(self) -> Tuple[int, bytes]:
        """The answer's status and body; 0 when it was dropped, or the task is asked to stop."""
        pause = _AGAIN_S
        while not self._dropped and not _task.should_stop():
            try:
                with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as self._wire:
                    self._wire.connect(os.environ["LLMOS_API"])
                    if self._dropped:
                        break
                    agent = http.client.HTTPConnection("llmos")
                    agent.sock, pause = self._wire, _AGAIN_S
                    agent.request("POST", self._path, self._body)
                    answer = agent.getresponse()
                    return answer.status, answer.read()
            except (OSError, http.client.HTTPException):
                time.sleep(pause)
                pause = min(2 * pause, _AGAIN_MAX_S)
        return 0, b""

    def drop(self) -> None:
        self._dropped = True
        _shut(self._wire)


class _Attempt:
    """One call of the function. A thread listens for the end of the attempt meanwhile."""

    def __init__(self) -> None:
        self._before = set(_sockets())
        self._watch = _Question("/v1/attempt/watch")
        self._over = self._refused = False
        self._left = threading.Event()
        self._cutting = threading.Lock()

    def __enter__(self) -> _Attempt:
        threading.Thread(target=self._listen, name="llmos-attempt", daemon=True).start()
        return self

    def __exit__(self, *_: Any) -> None:
        with self._cutting:
            self._left.set()
        self._watch.drop()

    def _listen(self) -> None:
        status, _ = self._watch.ask()
        self._over, self._refused = status == 204, status >= 400
        while self._over:  # it may hang in a collective with a host that is silent
            with self._cutting:
                if self._left.is_set():
                    return
                _cut(self._before)
            self._left.wait(_CUT_EVERY_S)

    def survives(self, error: Exception) -> bool:
        """Leaves the attempt for an error and waits for the next; False: the error is the process's end."""
        if self._refused or _task.should_stop() or not (self._over or _lost_peer(error)):
            return False
        why = f"{type(error).__name__}: {error}".splitlines()[0][:400]
        print(f"llmos: rank {_task.rank()} left attempt {_task.epoch()} and is waiting for the next attempt ({why})", file=sys.stderr, flush=True)
        with self._cutting:
            self._left.set()
            _cut(self._before)
        _forget(error)
        _drop_groups()
        return _take_next(why)


def _take_next(why: str) -> bool:
    """Waits until this process is another task, and takes that one's variables; False: it is not kept."""
    status, body = _Question("/v1/attempt/next", error=why).ask()
    if status != 200:
        return False
    for name in [name for name in os.environ if name.startswith(("LLMOS_RESUME", _SPARE))]:
        del os.environ[name]
    os.environ.update(json.loads(body)["variables"])
    _task.forget()
    return True


def _lost_peer(error: Optional[BaseException]) -> bool:
    """Whether an error, or one that has led to it, is that of a collective. Gloo's have no type of their own."""
    hub, distributed = sys.modules.get("llmos._hub"), sys.modules.get("torch.distributed")
    kinds = tuple(kind for kind in (getattr(hub, "RankError", None), getattr(distributed, "DistError", None)) if kind is not None)
    return any(isinstance(one, kinds) or (isinstance(one, RuntimeError) and _GLOO.search(str(one))) for one in _chain(error))


def _chain(error: Optional[BaseException]) -> list[BaseException]:
    all_of: list[BaseException] = []
    while error is not None and not any(error is one for one in all_of):
        all_of.append(error)
        error = error.__cause__ or error.__context__
    return all_of


def _forget(error: BaseException) -> None:
    """Frees what the frames of an error hold: the model, and with it the memory of its device."""
    for one in _chain(error):
        traceback.clear_frames(one.__traceback__)


def _sockets() -> Dict[str, int]:
    """The descriptors of this process's sockets, by their names."""
    found = {}
    for fd in os.listdir("/proc/self/fd"):
        try:
            name = os.readlink(f"/proc/self/fd/{fd}")
        except OSError:
            continue  # closed meanwhile
        if name.startswith("socket:"):
            found[name] = int(fd)
    return found


def _cut(before: Set[str]) -> None:
    """Makes every collective fail. Gloo cannot be told to, and does not say which connections are its own: those are shut
    that were made in this attempt by other code than Python's."""
    distributed: Any = sys.modules.get("torch.distributed")
    if distributed is not None and distributed.is_available() and distributed.is_initialized() and "nccl" in distributed.get_backend():
        abort = getattr(distributed.distributed_c10d, "_abort_process_group", None)  # since PyTorch 2.6
        if abort is not None:
            abort()
    collective: Any = sys.modules.get("llmos.collective")
    if collective is not None:
        collective.interrupt()
    new = {name: fd for name, fd in _sockets().items() if name not in before}
    pythons = {one.fileno() for one in gc.get_referrers(*_kinds(socket.socket)) if isinstance(one, socket.socket)} if new else set()
    for name, fd in new.items():
        if fd not in pythons:
            _shut_connection(name, fd)


def _kinds(kind: type) -> list[type]:
    subclasses: list[type] = kind.__subclasses__()
    return [kind, *(below for one in subclasses for below in _kinds(one))]


def _shut_connection(name: str, fd: int) -> None:
    try:
        copy = os.dup(fd)
    except OSError:
        return
    try:
        if os.readlink(f"/proc/self/fd/{copy}") != name:  # the number is another file's by now
            return
        wire = socket.socket(fileno=copy)
        try:
            if wire.family in (socket.AF_INET, socket.AF_INET6) and wire.type == socket.SOCK_STREAM and wire.getpeername():
                _shut(wire)
        finally:
            wire.detach()
    except OSError:
        pass  # it listens, or has ended
    finally:
        os.close(copy)


def _shut(wire: Optional[socket.socket]) -> None:
    try:
        if wire is not None:
            wire.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass  # it has ended already


def _drop_groups() -> None:
    collective: Any = sys.modules.get("llmos.collective")
    if collective is not None:
        collective.close()
    distributed: Any = sys.modules.get("torch.distributed")
    if distributed is not None and distributed.is_available() and distributed.is_initialized():
        distributed.destroy_process_group()
    gc.collect()
