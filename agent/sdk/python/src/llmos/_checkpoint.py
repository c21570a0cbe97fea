"""Checkpoints: written whole or not at all, found again, fenced by the attempt."""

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

from ._report import say
from ._task import Task, task

_RECORDS = ".llmos"
_TRAILING = re.compile(r"([0-9]{1,18})(\.[A-Za-z][A-Za-z0-9]*)*\Z")
_TEMPORARY = {"tmp", "temp", "partial", "incomplete", "inprogress"}


class StaleAttemptError(RuntimeError):
    """The SDK raises this error if a process tries to save a checkpoint after a newer attempt has saved one.

    The process belongs to an attempt that llmos has replaced, so the process should exit.
    """


@dataclass(frozen=True)
class _Record:
    """What checkpoint_saved notes of one rank's checkpoint."""

    rank: int
    step: int
    epoch: int
    world: int
    path: Path


@dataclass
class _Pace:
    """When this process last saved, or first asked, and how long that held up its steps."""

    last: Optional[float] = None
    took: float = 0.0


_pace = _Pace()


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
    if _pace.last is None:
        _pace.last = now
    every = float(os.environ.get("LLMOS_CHECKPOINT_SECONDS") or 600)
    return now - _pace.last >= max(every, _pace.took / share)


def _kept() -> Optional[Path]:
    """The folder from which llmos keeps what this task saves; None when the job file has no
    `checkpoint:`. Then nothing else is asked: which checkpoint counts is the cluster's to say."""
    kept = os.environ.get("LLMOS_CHECKPOINT_DIR", "")
    return Path(kept) if kept else None


def _shared() -> Optional[Path]:
    """The job's shared folder, where checkpoints are found again that llmos does not keep."""
    return task().job_dir if _kept() is None else None


def checkpoint_dir() -> Path:
    """Return the directory in which `llmos.saving` stores checkpoints.

    If the job file sets `checkpoint`, the function returns `$LLMOS_CHECKPOINT_DIR`. Otherwise, the function returns the
    subdirectory `checkpoints` of `llmos.job_dir()`, or of the working directory if the node has no shared directory.
    """
    kept, shared = _kept(), _shared()
    if kept is not None:
        return kept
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
    me, folder = _saver(), checkpoint_dir()
    folder.mkdir(parents=True, exist_ok=True)
    name = f"{_beginning(me.rank)}{step}{suffix}"
    partial = folder / f".tmp-{name}-{me.epoch}-{os.getpid()}"
    say("saving")
    began = _pace.last = time.monotonic()
    try:
        yield partial
        final = folder / name
        _sync(partial)
        _refuse_stale()
        if final.is_dir():
            shutil.rmtree(final)  # of an attempt that was stopped between its move and its word
        os.replace(partial, final)
    finally:
        _remove(partial)
    checkpoint_saved(final, step)
    _prune(max(1, keep))
    _pace.took = time.monotonic() - began if threading.current_thread() is threading.main_thread() else 0.0


def _saver() -> Task:
    """Return the identity under which this process saves checkpoints.

    An auxiliary task has RANK 0. It saves under its rank in the job, so that it does not replace the trainer's checkpoints.
    """
    me, text = task(), os.environ.get("LLMOS_AUXILIARY_RANK", "")
    if not text.isdigit():
        return me
    return replace(me, rank=int(text) + me.rank, world_size=int(text) + me.world_size)


def _beginning(rank: int) -> str:
    """How the names of a rank's checkpoints begin; their step follows."""
    return "step-" if rank == 0 else f"rank-{rank}-step-"


def _sync(path: Path) -> None:
    for one in [p for p in path.rglob("*") if p.is_file()] if path.is_dir() else [path]:
        with open(one, "rb") as f:
            os.fsync(f.fileno())


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path, ignore_errors=True)
    else:
        path.unlink(missing_ok=True)


def checkpoint_saved(path: Union[str, "os.PathLike[str]"], step: int) -> None:
    """Register a complete checkpoint that this rank wrote without `llmos.saving`.

    After a failure, the job can resume from the checkpoint. The function raises `StaleAttemptError` if a newer attempt
    has already saved a checkpoint in the job's shared directory.
    """
    where = Path(path)
    if not where.exists():
        raise FileNotFoundError(f"the checkpoint {where} does not exist")
    if step < 0:
        raise ValueError(f"invalid step {step}: must not be negative")
    if "\n" in str(where):
        raise ValueError("the checkpoint path must not contain a line break")
    _refuse_stale()
    me = _saver()
    shared = _shared()
    if shared is not None:
        _write_record(shared, _Record(me.rank, step, me.epoch, me.world_size, where.absolute()))
    say(f"checkpoint step={step} path={_told(where)}")


def _refuse_stale() -> None:
    """An attempt that has been replaced, and does not know it yet, must not save any more."""
    me, shared = task(), _shared()
    if shared is None:
        return  # llmos refuses what a replaced attempt saves
    newest = max((r.epoch for r in _records(shared)), default=0)
    if newest > me.epoch:
        raise StaleAttemptError(f"cannot save a checkpoint in attempt {me.epoch}: the newer attempt {newest} has already saved a checkpoint")


def _told(path: Path) -> Path:
    """The path as seen from the working directory when it lies below it."""
    whole = path.absolute()
    try:
        return whole.relative_to(Path.cwd())
    except ValueError:
        return whole


def _write_record(root: Path, r: _Record) -> None:
    folder = root / _RECORDS / f"rank-{r.rank}"
    folder.mkdir(parents=True, exist_ok=True)
    try:
        where = str(r.path.relative_to(root.absolute()))
    except ValueError:
        where = str(r.path)
    partial = folder / f".step-{r.step}.{os.getpid()}"
    partial.write_text(json.dumps({"step": r.step, "epoch": r.epoch, "world": r.world, "path": where}))
    os.replace(partial, folder / f"step-{r.step}.json")


def _records(root: Path) -> List[_Record]:
    """Every announced checkpoint that is still there."""
    out = []
    for file in (root / _RECORDS).glob("rank-*/step-*.json"):
        try:
            says = json.loads(file.read_text())
            record = _Record(int(file.parent.name[5:]), int(says["step"]), int(says["epoch"]), int(says["world"]), root / str(says["path"]))
        except (ValueError, KeyError, OSError):
            continue  # another rank is replacing it, or it is none of ours
        if record.path.exists():
            out.append(record)
    return out


def _prune(keep: int) -> None:
    me, kept, shared = _saver(), _kept(), _shared()
    if kept is not None:  # llmos has copied the older ones
        own = re.compile(re.escape(_beginning(me.rank)) + r"([0-9]{1,18})(\.[A-Za-z][A-Za-z0-9]*)*\Z")
        steps = sorted((int(name.group(1)), name.string) for name in map(own.match, os.listdir(kept)) if name is not None)
        for _, name in steps[:-keep]:
            _remove(kept / name)
    if shared is None:
        return
    mine = sorted((r for r in _records(shared) if r.rank == me.rank), key=lambda r: (r.epoch, r.step))
    for old in mine[:-keep]:
        (shared / _RECORDS / f"rank-{old.rank}" / f"step-{old.step}.json").unlink(missing_ok=True)
        if old.path.parent == checkpoint_dir().absolute():
            _remove(old.path)


def _newest() -> Optional[_Record]:
    """The checkpoint to go on from: the newest step that every rank which saves has saved. A
    rank that saves none takes that of the lowest rank that does."""
    me, shared = _saver(), _shared()
    if _kept() is not None:
        return None  # llmos would have named it in LLMOS_RESUME
    if shared is None:
        return _named(checkpoint_dir())
    records = _records(shared)
    if not records:
        return _named(checkpoint_dir())
    last = max(records, key=lambda r: (r.epoch, r.step))
    by_step: Dict[int, Dict[int, _Record]] = {}
    savers = set()
    for r in records:
        if r.rank < last.world:
            savers.add(r.rank)
            by_step.setdefault(r.step, {})[r.rank] = r
    for step in sorted(by_step, reverse=True):
        ranks = by_step[step]
        if set(ranks) == savers:
            return ranks[me.rank] if me.rank in ranks else ranks[min(ranks)]
    return None


def _named(folder: Path) -> Optional[_Record]:
    """Without records: the finished entry of a folder whose name has the highest step."""
    best: Optional[_Record] = None
    if not folder.is_dir():
        return None
    for entry in sorted(folder.iterdir()):
        number = _TRAILING.search(entry.name)
        if number is None or _is_temporary(entry.name):
            continue
        if best is None or int(number.group(1)) > best.step:
            best = _Record(0, int(number.group(1)), 0, 1, entry)
    return best


def _is_temporary(name: str) -> bool:
    lower = name.lower()
    return lower.startswith((".", "tmp")) or lower.endswith("~") or bool(_TEMPORARY & set(re.split(r"[._-]+", lower)))


def resume_path() -> Optional[Path]:
    """Return the path of the checkpoint to resume from, or `None` if training must start from the beginning.

    If the job sets `checkpoint`, the path is `$LLMOS_RESUME`, which llmos has copied to this node. If the job does not
    set `checkpoint`, the function searches `llmos.checkpoint_dir()` for the latest complete checkpoint. If several
    ranks save checkpoints, all of those ranks must have finished saving the step.
    """
    given = os.environ.get("LLMOS_RESUME", "")
    if given:
        return Path(given)
    found = _newest()
    return found.path if found is not None else None


def resume_step() -> int:
    """Return the step of the checkpoint at `llmos.resume_path()`, or 0 if there is no checkpoint."""
    if os.environ.get("LLMOS_RESUME", ""):
        text = os.environ.get("LLMOS_RESUME_STEP", "")
        if text.isdigit():
            return int(text)
        number = _TRAILING.search(Path(os.environ["LLMOS_RESUME"]).name)
        return int(number.group(1)) if number else 0
    found = _newest()
    return found.step if found is not None else 0
