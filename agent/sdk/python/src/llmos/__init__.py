"""Report progress and save checkpoints from a training script, and submit jobs to an llmos cluster.

A typical training loop resumes from a checkpoint, reports every step and saves before it stops::

    import llmos

    llmos.init()                                # after SIGTERM, should_stop() returns True
    start = llmos.resume_step()
    ...                                         # load llmos.resume_path(), unless it is None
    for step in range(start, steps):
        loss = train_one_step()
        llmos.report(step=step + 1, steps=steps, loss=loss)
        if (step + 1) % 100 == 0 or llmos.should_stop():
            with llmos.saving(step + 1) as path:
                save(path)
        if llmos.should_stop():
            break

Outside an llmos cluster, the same script runs as a job with one rank.

`llmos.run` submits a command or a job file, and `llmos.submit` submits a Python function. The modules `llmos.torch`,
`llmos.tensorflow` and `llmos.jax` initialize distributed training. The module `llmos.collective` provides collective
operations.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any, List

from ._version import __version__ as __version__

if TYPE_CHECKING:
    from ._checkpoint import StaleAttemptError, checkpoint_dir, checkpoint_saved, resume_path, resume_step, saving, should_save
    from ._client import Job, Result, run
    from ._data import pull, push
    from ._error import LlmosError
    from ._functions import Results, map, submit
    from ._kept import restartable
    from ._listing import JobInfo, Run, jobs, runs
    from ._report import evaluating, report
    from ._services import Service, serve
    from ._task import Task, epoch, init, job_dir, local_rank, local_world_size, rank, should_stop, task, world_size
    from ._volumes import Volume, create_volume, delete_volume, pull_volume, save_volume, volumes
    from ._waiting import as_completed, wait_any

__all__ = [
    "Job",
    "JobInfo",
    "LlmosError",
    "Result",
    "Results",
    "Run",
    "Service",
    "StaleAttemptError",
    "Task",
    "Volume",
    "as_completed",
    "checkpoint_dir",
    "checkpoint_saved",
    "create_volume",
    "delete_volume",
    "epoch",
    "evaluating",
    "init",
    "job_dir",
    "jobs",
    "local_rank",
    "local_world_size",
    "map",
    "pull",
    "pull_volume",
    "push",
    "rank",
    "report",
    "restartable",
    "resume_path",
    "resume_step",
    "run",
    "runs",
    "save_volume",
    "saving",
    "serve",
    "should_save",
    "should_stop",
    "submit",
    "task",
    "volumes",
    "wait_any",
    "world_size",
]

# __getattr__ imports the module of a public name on first use. Each submitted function runs in a
# new process, and importing modules that the function does not need would delay its start.
_NAMES_BY_MODULE = {
    "_checkpoint": ("StaleAttemptError", "checkpoint_dir", "checkpoint_saved", "resume_path", "resume_step", "saving", "should_save"),
    "_client": ("Job", "Result", "run"),
    "_data": ("pull", "push"),
    "_error": ("LlmosError",),
    "_functions": ("Results", "map", "submit"),
    "_kept": ("restartable",),
    "_listing": ("JobInfo", "Run", "jobs", "runs"),
    "_report": ("evaluating", "report"),
    "_services": ("Service", "serve"),
    "_task": ("Task", "epoch", "init", "job_dir", "local_rank", "local_world_size", "rank", "should_stop", "task", "world_size"),
    "_volumes": ("Volume", "create_volume", "delete_volume", "pull_volume", "save_volume", "volumes"),
    "_waiting": ("as_completed", "wait_any"),
}
_MODULE_BY_NAME = {name: module for module, names in _NAMES_BY_MODULE.items() for name in names}
_PUBLIC_SUBMODULES = ("collective", "jax", "lightning", "tensorflow", "torch", "transformers")


def __getattr__(name: str) -> Any:
    """Import a public name or submodule on first use."""
    if name in _PUBLIC_SUBMODULES:
        return importlib.import_module(f"{__name__}.{name}")
    if name not in _MODULE_BY_NAME:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(importlib.import_module(f"{__name__}.{_MODULE_BY_NAME[name]}"), name)
    globals()[name] = value
    return value


def __dir__() -> List[str]:
    return sorted([*globals(), *__all__, *_PUBLIC_SUBMODULES])
