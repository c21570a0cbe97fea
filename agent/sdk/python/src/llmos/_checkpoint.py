"""Saves checkpoints atomically, and finds the checkpoint from which a job resumes.

An attempt cannot save a checkpoint after a newer attempt of the job has saved one.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Dict, Iterator, List, Optional, Union

from ._report import send_to_agent
from ._task import Task, task

_RECORDS_DIR = ".llmos"
_STEP_SUFFIX = re.compile(r"([0-9]{1,18})(\.[A-Za-z][A-Za-z0-9]*)*\Z")
_TEMPORARY_MARKERS = {"tmp", "temp", "partial", "incomplete", "inprogress"}


class StaleAttemptError(RuntimeError):
    """The SDK raises this error if a process tries to save a checkpoint after a newer attempt has saved one.

    The process belongs to an attempt that llmos has replaced, so the process should exit.
    """


@dataclass(frozen=True)
class _Record:
    """The metadata of one rank's checkpoint, as stored in the job's shared directory."""

    rank: int
    step: int
    epoch: int
    world: int
    path: Path


@dataclass
class _SaveTiming:
    """The timing of this process's last save, from which `should_save` schedules the next save."""

    last_started: Optional[float] = None  # start of the last save, or the first call of should_save
    blocked_seconds: float = 0.0  # how long the last save blocked the training loop


_save_timing = _SaveTiming()


def should_save(*, share: float = 0.005) -> bool:
    """Return `True` if it is time to save the next checkpoint.

    The interval between checkpoints is the job's `checkpoint.memory` setting, or 10 minutes by default. If saving is
    slow, the SDK lengthens the interval so that `llmos.saving` takes at most the fraction `share` of the run time
    (default: 0.5%). Saving in a background thread does not count as time spent saving.

    Each rank times the interval with its own clock, so ranks can get different results. If several ranks save
    checkpoints, use `llmos.torch.any_should_save()`, which returns the same result on all ranks.
    """
    if not 0 < share <= 1:
        raise ValueError(f"invalid share {share}: must be greater than 0 and at most 1")
    now = time.monotonic()
    if _save_timing.last_started is None:
        _save_timing.last_started = now
    interval = float(os.environ.get("LLMOS_CHECKPOINT_SECONDS") or 600)
    return now - _save_timing.last_started >= max(interval, _save_timing.blocked_seconds / share)


def _managed_dir() -> Optional[Path]:
    """Return the directory in which llmos collects this task's checkpoints.

    The result is `None` if the job file does not set `checkpoint`. If the field is set, the cluster
    selects the checkpoint to resume from, and the SDK searches no directory.
    """
    managed = os.environ.get("LLMOS_CHECKPOINT_DIR", "")
    return Path(managed) if managed else None


def _shared_dir() -> Optional[Path]:
    """Return the job's shared directory, or `None` if there is none or llmos manages the
    checkpoints.
    """
    return task().job_dir if _managed_dir() is None else None


def checkpoint_dir() -> Path:
    """Return the directory in which `llmos.saving` stores checkpoints.

    If the job file sets `checkpoint`, the function returns `$LLMOS_CHECKPOINT_DIR`. Otherwise, the function returns the
    subdirectory `checkpoints` of `llmos.job_dir()`, or of the working directory if the node has no shared directory.
    """
    managed, shared = _managed_dir(), _shared_dir()
    if managed is not None:
        return managed
    return (shared if shared is not None else Path.cwd()) / "checkpoints"


@contextmanager
def saving(step: int, *, suffix: str = "", keep: int = 3) -> Iterator[Path]:
    """Return a context manager that atomically saves a checkpoint for the training step `step`.

    The context manager yields a temporary path. Write a file or a directory to that path::

        with llmos.saving(step, suffix=".pt") as path:
            torch.save(model.state_dict(), path)

    When the block ends, the SDK renames the path and registers the checkpoint with llmos. If the block raises an
    exception, the SDK deletes the partial checkpoint. In data-parallel training, save only on rank 0.

    - `suffix`: A file extension for the checkpoint's name.
    - `keep`: The number of this rank's latest checkpoints to keep on disk. The SDK deletes older checkpoints only if the
      job sets `checkpoint` or has a shared directory.
    """
    this_task, directory = _saving_task(), checkpoint_dir()
    directory.mkdir(parents=True, exist_ok=True)
    name = f"{_name_prefix(this_task.rank)}{step}{suffix}"
    partial = directory / f".tmp-{name}-{this_task.epoch}-{os.getpid()}"
    send_to_agent("saving")
    started = _save_timing.last_started = time.monotonic()
    try:
        yield partial
        final = directory / name
        _fsync_files(partial)
        _reject_stale_attempt()
        if final.is_dir():
            # An earlier attempt renamed this directory, but stopped before registering the
            # checkpoint.
            shutil.rmtree(final)
        os.replace(partial, final)
    finally:
        _remove_path(partial)
    checkpoint_saved(final, step)
    _delete_old_checkpoints(max(1, keep))
    _save_timing.blocked_seconds = time.monotonic() - started if threading.current_thread() is threading.main_thread() else 0.0


def _saving_task() -> Task:
    """Return the identity under which this process saves checkpoints.

    An auxiliary task has RANK 0. It saves under its rank in the job, so that it does not replace the trainer's checkpoints.
    """
    this_task, text = task(), os.environ.get("LLMOS_AUXILIARY_RANK", "")
    if not text.isdigit():
        return this_task
    return replace(this_task, rank=int(text) + this_task.rank, world_size=int(text) + this_task.world_size)


def _name_prefix(rank: int) -> str:
    """Return the part of a rank's checkpoint names that precedes the step number."""
    return "step-" if rank == 0 else f"rank-{rank}-step-"


def _fsync_files(path: Path) -> None:
    for file in [p for p in path.rglob("*") if p.is_file()] if path.is_dir() else [path]:
        with open(file, "rb") as f:
            os.fsync(f.fileno())


def _remove_path(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path, ignore_errors=True)
    else:
        path.unlink(missing_ok=True)


def checkpoint_saved(path: Union[str, "os.PathLike[str]"], step: int) -> None:
    """Register a complete checkpoint that this rank wrote without `llmos.saving`.

    After a failure, the job can resume from the checkpoint. The function raises `StaleAttemptError` if a newer attempt
    has already saved a checkpoint in the job's shared directory.
    """
    location = Path(path)
    if not location.exists():
        raise FileNotFoundError(f"the checkpoint {location} does not exist")
    if step < 0:
        raise ValueError(f"invalid step {step}: must not be negative")
    if "\n" in str(location):
        raise ValueError("the checkpoint path must not contain a line break")
    _reject_stale_attempt()
    this_task = _saving_task()
    shared = _shared_dir()
    if shared is not None:
        _write_record(shared, _Record(this_task.rank, step, this_task.epoch, this_task.world_size, location.absolute()))
    send_to_agent(f"checkpoint step={step} path={_path_to_report(location)}")


def _reject_stale_attempt() -> None:
    """Raise `StaleAttemptError` if a newer attempt of the job has already saved a checkpoint."""
    this_task, shared = task(), _shared_dir()
    if shared is None:
        # If llmos manages the checkpoints, the cluster rejects saves from a replaced attempt.
        return
    newest = max((r.epoch for r in _read_records(shared)), default=0)
    if newest > this_task.epoch:
        raise StaleAttemptError(f"cannot save a checkpoint in attempt {this_task.epoch}: the newer attempt {newest} has already saved a checkpoint")


def _path_to_report(path: Path) -> Path:
    """Return `path` relative to the working directory, or as an absolute path if it is outside."""
    absolute = path.absolute()
    try:
        return absolute.relative_to(Path.cwd())
    except ValueError:
        return absolute


def _write_record(root: Path, r: _Record) -> None:
    directory = root / _RECORDS_DIR / f"rank-{r.rank}"
    directory.mkdir(parents=True, exist_ok=True)
    try:
        location = str(r.path.relative_to(root.absolute()))
    except ValueError:
        location = str(r.path)
    partial = directory / f".step-{r.step}.{os.getpid()}"
    partial.write_text(json.dumps({"step": r.step, "epoch": r.epoch, "world": r.world, "path": location}))
    os.replace(partial, directory / f"step-{r.step}.json")


def _read_records(root: Path) -> List[_Record]:
    """Return the records of all registered checkpoints that still exist on disk."""
    records = []
    for file in (root / _RECORDS_DIR).glob("rank-*/step-*.json"):
        try:
            fields = json.loads(file.read_text())
            record = _Record(int(file.parent.name[5:]), int(fields["step"]), int(fields["epoch"]), int(fields["world"]), root / str(fields["path"]))
        except (ValueError, KeyError, OSError):
            continue  # another rank is replacing the file, or the SDK did not write the file
        if record.path.exists():
            records.append(record)
    return records


def _delete_old_checkpoints(keep: int) -> None:
    this_task, managed, shared = _saving_task(), _managed_dir(), _shared_dir()
    if managed is not None:  # llmos has already copied the older checkpoints, so deleting them is safe
        own_name = re.compile(re.escape(_name_prefix(this_task.rank)) + r"([0-9]{1,18})(\.[A-Za-z][A-Za-z0-9]*)*\Z")
        steps = sorted((int(name.group(1)), name.string) for name in map(own_name.match, os.listdir(managed)) if name is not None)
        for _, name in steps[:-keep]:
            _remove_path(managed / name)
    if shared is None:
        return
    own_records = sorted((r for r in _read_records(shared) if r.rank == this_task.rank), key=lambda r: (r.epoch, r.step))
    for old in own_records[:-keep]:
        (shared / _RECORDS_DIR / f"rank-{old.rank}" / f"step-{old.step}.json").unlink(missing_ok=True)
        if old.path.parent == checkpoint_dir().absolute():
            _remove_path(old.path)


def _find_latest_checkpoint() -> Optional[_Record]:
    """Return the checkpoint from which this rank resumes, or `None` if there is none.

    The function selects the latest step that all saving ranks have completed. A rank that saves no
    checkpoints uses the checkpoint of the lowest rank that does.
    """
    this_task, shared = _saving_task(), _shared_dir()
    if _managed_dir() is not None:
        return None  # llmos sets LLMOS_RESUME if it has a checkpoint for this task
    if shared is None:
        return _find_latest_by_name(checkpoint_dir())
    records = _read_records(shared)
    if not records:
        return _find_latest_by_name(checkpoint_dir())
    last = max(records, key=lambda r: (r.epoch, r.step))
    by_step: Dict[int, Dict[int, _Record]] = {}
    saving_ranks = set()
    for r in records:
        if r.rank < last.world:
            saving_ranks.add(r.rank)
            by_step.setdefault(r.step, {})[r.rank] = r
    for step in sorted(by_step, reverse=True):
        ranks = by_step[step]
        if set(ranks) == saving_ranks:
            return ranks[this_task.rank] if this_task.rank in ranks else ranks[min(ranks)]
    return None


def _find_latest_by_name(directory: Path) -> Optional[_Record]:
    """Return the checkpoint in `directory` whose name ends in the highest step.

    This search is the fallback when no checkpoint was registered. It skips temporary files.
    """
    best: Optional[_Record] = None
    if not directory.is_dir():
        return None
    for entry in sorted(directory.iterdir()):
        number = _STEP_SUFFIX.search(entry.name)
        if number is None or _is_temporary(entry.name):
            continue
        if best is None or int(number.group(1)) > best.step:
            best = _Record(0, int(number.group(1)), 0, 1, entry)
    return best


def _is_temporary(name: str) -> bool:
    lower = name.lower()
    return lower.startswith((".", "tmp")) or lower.endswith("~") or bool(_TEMPORARY_MARKERS & set(re.split(r"[._-]+", lower)))


def resume_path() -> Optional[Path]:
    """Return the path of the checkpoint to resume from, or `None` if training must start from the beginning.

    If the job sets `checkpoint`, the path is `$LLMOS_RESUME`, which llmos has copied to this node. If the job does not
    set `checkpoint`, the function searches `llmos.checkpoint_dir()` for the latest complete checkpoint. If several
    ranks save checkpoints, all of those ranks must have finished saving the step.
    """
    resume_from = os.environ.get("LLMOS_RESUME", "")
    if resume_from:
        return Path(resume_from)
    found = _find_latest_checkpoint()
    return found.path if found is not None else None


def resume_step() -> int:
    """Return the step of the checkpoint at `llmos.resume_path()`, or 0 if there is no checkpoint."""
    if os.environ.get("LLMOS_RESUME", ""):
        text = os.environ.get("LLMOS_RESUME_STEP", "")
        if text.isdigit():
            return int(text)
        number = _STEP_SUFFIX.search(Path(os.environ["LLMOS_RESUME"]).name)
        return int(number.group(1)) if number else 0
    found = _find_latest_checkpoint()
    return found.step if found is not None else 0
