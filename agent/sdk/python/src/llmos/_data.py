"""Uploads and downloads artifacts."""

from __future__ import annotations

import json
import os
from typing import Optional, Sequence

from ._cli import cli_output, flags
from ._client import _PathLike


def push(path: _PathLike, name: str, *, queue: Optional[str] = None, exclude: Sequence[str] = ()) -> int:
    """Upload a file or directory as a new version of an artifact, and return the version number.

    `name` can end with a tag, as in `"corpus:clean"`. The arguments have the same meaning as in `llmos data push`.
    """
    arguments = ["data", "push", "-o", "json", *flags(queue=queue, exclude=exclude), "--", os.fspath(path), name]
    return int(json.loads(cli_output(arguments, print_warnings=True))["version"])


def pull(name: str, directory: _PathLike = ".", *, force: bool = False) -> None:
    """Download an artifact into `directory`. `name` is `NAME`, `NAME:TAG` or `NAME@VERSION`.

    With `force`, the call updates an existing copy.
    """
    cli_output(["data", "pull", *flags(force=force), "--", name, os.fspath(directory)], print_warnings=True)
