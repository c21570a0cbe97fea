"""Reads this process's rank and job from the agent's environment variables, and handles SIGTERM."""

from __future__ import annotations

import contextlib
import faulthandler
import os
import signal
import threading
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Callable, Mapping, Optional

_DUMP_STACKS_SIGNAL = 62  # the agent sends this signal to request the stack traces of a hung task
_LOCAL_RANK = "LLMOS_LOCAL_RANK"  # index of a task among its attempt's tasks on the same node
_LOCAL_WORLD_SIZE = "LLMOS_LOCAL_WORLD_SIZE"


@dataclass(frozen=True)
class Task:
    """The identity of this process within its job. `llmos.task` and `llmos.init` return this object."""

    job_id: str = ""
    """The ID of the job, or an empty string outside llmos."""
    job_name: str = ""
    """The name of the job."""
    task_id: str = ""
    """The ID of the task."""
    role: str = "worker"
    """The name of the task's role."""
    role_index: int = 0
    """The index of the task within its role, starting at 0."""
    rank: int = 0
    """The global rank of this process, starting at 0."""
    world_size: int = 1
    """The number of ranks in the current attempt."""
    local_rank: int = 0
    """The index of this process among the processes that a launcher started in this task."""
    local_world_size: int = 1
    """The number of processes that a launcher started in this task."""
    node_index: int = 0
    """The index of this process among the job's ranks on the same node."""
    node_ranks: int = 1
    """The number of the job's ranks on the same node."""
    epoch: int = 0
    """The number of the job's current attempt, starting at 1. The value is 0 outside llmos."""
    master_addr: str = "127.0.0.1"
    """The address of the node that runs rank 0."""
    master_port: Optional[int] = None
    """The rendezvous port of rank 0, or `None` if `MASTER_PORT` is not set."""
    framework: str = ""
    """The framework of the job, such as `"pytorch"`, or an empty string."""
    job_dir: Optional[Path] = None
    """The job's directory on the shared filesystem, or `None` if the node has no shared directory."""

    @property
    def inside(self) -> bool:
        """`True` if this process runs in an llmos job."""
        return self.job_id != ""

    @classmethod
    def from_environment(cls, env: Mapping[str, str]) -> Task:
        """Create a `Task` from a mapping of environment variables.

        If the mapping has no llmos variables, the result describes a job with one rank.
        """
        shared = env.get("LLMOS_JOB_DIR", "")
        world, rank = _int_from_env(env, "WORLD_SIZE", 1), _int_from_env(env, "RANK", 0)
        # LOCAL_RANK counts the processes of one task, and there may be other tasks on the node.
        local, processes = _int_from_env(env, "LOCAL_RANK", 0), _int_from_env(env, "LOCAL_WORLD_SIZE", 1)
        if world == 1:  # mpirun can start several ranks in one task, and sets its own variables
            world, rank = _int_from_env(env, "OMPI_COMM_WORLD_SIZE", world), _int_from_env(env, "OMPI_COMM_WORLD_RANK", rank)
            local = _int_from_env(env, "OMPI_COMM_WORLD_LOCAL_RANK", local)
            processes = _int_from_env(env, "OMPI_COMM_WORLD_LOCAL_SIZE", processes)
        if rank < 0 or rank >= world:
            raise ValueError(f"invalid RANK {rank} for WORLD_SIZE {world}: must be from 0 to WORLD_SIZE - 1")
        port = _int_from_env(env, "MASTER_PORT", 0)
        return cls(
            job_id=env.get("LLMOS_JOB_ID", ""),
            job_name=env.get("LLMOS_JOB_NAME", ""),
            task_id=env.get("LLMOS_TASK_ID", ""),
            role=env.get("LLMOS_ROLE", "worker"),
            role_index=_int_from_env(env, "LLMOS_ROLE_INDEX", 0),
            rank=rank,
            world_size=world,
            local_rank=local,
            local_world_size=processes,
            node_index=_int_from_env(env, _LOCAL_RANK, 0) * processes + local,
            node_ranks=_int_from_env(env, _LOCAL_WORLD_SIZE, 1) * processes,
            epoch=_int_from_env(env, "LLMOS_EPOCH", 0),
            master_addr=env.get("MASTER_ADDR", "127.0.0.1"),
            master_port=port if port > 0 else None,
            framework=env.get("LLMOS_FRAMEWORK", ""),
            job_dir=Path(shared) if shared else None,
        )


def _int_from_env(env: Mapping[str, str], name: str, default: int) -> int:
    text = env.get(name, "")
    if text == "":
        return default
    try:
        return int(text)
    except ValueError:
        raise ValueError(f"the environment variable {name} is {text!r}, but must be an integer") from None


class _State:
    def __init__(self) -> None:
        self.task: Optional[Task] = None
        self.stop = threading.Event()
        self.handler: Optional[Callable[[int, Optional[FrameType]], None]] = None


_state = _State()


def init() -> Task:
    """Install a `SIGTERM` handler, so that the process can save a checkpoint before it exits.

    By default, llmos sends `SIGTERM` to stop a task. After this call, `SIGTERM` no longer terminates the process, and
    instead makes `llmos.should_stop()` return `True`. The process must then save a checkpoint and exit within the job's
    grace period (the `grace` field).

    Call this function from the main thread, because Python can install a signal handler only there. Repeated calls are
    safe. The function returns the `Task` that describes this process.
    """
    current = task()
    if _state.handler is None and threading.current_thread() is threading.main_thread():
        previous_handler = signal.getsignal(signal.SIGTERM)

        def handle_sigterm(signal_number: int, frame: Optional[FrameType]) -> None:
            _state.stop.set()
            if callable(previous_handler):
                previous_handler(signal_number, frame)

        signal.signal(signal.SIGTERM, handle_sigterm)
        _state.handler = handle_sigterm
        with contextlib.suppress(AttributeError, OSError, RuntimeError, ValueError):  # the signal does not exist on every platform
            faulthandler.register(_DUMP_STACKS_SIGNAL, file=2, all_threads=True)
    return current


def restore_sigterm_handler() -> None:
    """Reinstall the SDK's `SIGTERM` handler after a framework has replaced the handler."""
    if _state.handler is not None and threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGTERM, _state.handler)


def task() -> Task:
    """Return the `Task` that describes this process. Unlike `llmos.init`, this function installs no signal handler."""
    if _state.task is None:
        _state.task = Task.from_environment(os.environ)
    return _state.task


def clear_cached_task() -> None:
    """Make `task` read the environment again, after llmos has assigned a new task to this process."""
    _state.task = None


def rank() -> int:
    """Return the global rank of this process, starting at 0."""
    return task().rank


def world_size() -> int:
    """Return the number of ranks in the current attempt. In an elastic job, the number can change between attempts."""
    return task().world_size


def local_rank() -> int:
    """Return the index of this process within its task, which you can use to select a GPU.

    The value is 0 unless a launcher such as `torchrun` started several processes in the task.
    """
    return task().local_rank


def local_world_size() -> int:
    """Return the number of processes that a launcher started in this task, or 1 without a launcher."""
    return task().local_world_size


def epoch() -> int:
    """Return the number of the job's current attempt, starting at 1, or 0 outside llmos.

    Each restart of the job is a new attempt. The value is unrelated to training epochs.
    """
    return task().epoch


def job_dir() -> Optional[Path]:
    """Return the job's directory on the shared filesystem, or `None` if the node has no shared directory."""
    return task().job_dir


def should_stop() -> bool:
    """Return `True` if the process has received `SIGTERM` and must save a checkpoint and exit.

    The function always returns `False` unless you have called `llmos.init()`.
    """
    return _state.stop.is_set()
