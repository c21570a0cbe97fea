"""Uploads artifacts, and downloads all kinds of stored files."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Optional, Sequence, Union

from ._cli import cli_output, flags

_PathLike = Union[str, "os.PathLike[str]"]


def push(path: _PathLike, name: str, *, queue: Optional[str] = None, exclude: Sequence[str] = ()) -> int:
    """Upload a file or directory as a new version of an artifact, and return the version number.

    `name` can end with a tag, as in `"corpus:clean"`. The arguments have the same meaning as in `llmos data push`.
    """
    arguments = ["data", "push", "-o", "json", *flags(queue=queue, exclude=exclude), "--", os.fspath(path), name]
    return int(json.loads(cli_output(arguments, print_warnings=True))["version"])


def pull(
    name: str,
    directory: Optional[_PathLike] = None,
    *,
    force: bool = False,
    delete: bool = False,
    store: Optional[str] = None,
    queue: Optional[str] = None,
    rank: Optional[int] = None,
    attempt: Optional[int] = None,
    by_index: bool = False,
    tree: bool = False,
    version: Optional[int] = None,
) -> Path:
    """Download an artifact, a job's files, a checkpoint or a volume, and return the path of the download.

    `name` is an artifact as `NAME`, `NAME:TAG` or `NAME@VERSION`, or is `job://JOB`, `checkpoint://JOB[@STEP]` or
    `volume://NAME[@VERSION]`. With `force`, the call updates an existing copy. The other arguments have the same meaning
    as in `llmos pull`.
    """
    arguments = ["pull", "-o", "json", *flags(force=force, delete=delete, store=store, queue=queue)]
    arguments += flags(rank=rank, attempt=attempt, by_index=by_index, tree=tree, version=version)
    arguments += ["--", name if "://" in name else f"artifact://{name}"]
    if directory is not None:
        arguments.append(os.fspath(directory) or ".")
    return Path(json.loads(cli_output(arguments, print_warnings=True))["path"])
