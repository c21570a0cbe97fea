"""Calls of the llmos program."""

from __future__ import annotations

import os
import shutil
import subprocess
import sysconfig
from collections import deque
from contextlib import contextmanager
from typing import Any, Deque, Dict, Iterator, Optional, Sequence

from ._error import LlmosError


def program() -> str:
    """Return the llmos binary: LLMOS_PROGRAM, the binary in PATH, or the binary that the wheel installed."""
    if "LLMOS_PROGRAM" in os.environ:
        return os.environ["LLMOS_PROGRAM"]
    if shutil.which("llmos"):
        return "llmos"
    # pip's script directories are often not in PATH on macOS and Windows.
    name = "llmos.exe" if os.name == "nt" else "llmos"
    user_schemes = ("nt_user",) if os.name == "nt" else ("osx_framework_user", "posix_user")
    for scripts in (sysconfig.get_path("scripts"), *(sysconfig.get_path("scripts", s) for s in user_schemes if s in sysconfig.get_scheme_names())):
        path = os.path.join(scripts, name)
        if os.path.isfile(path):
            return path
    return "llmos"


_TEXT: Dict[str, Any] = {"encoding": "utf-8", "errors": "replace"}  # of a task's log, which may be anything


def call(arguments: Sequence[str], timeout: Optional[float] = None) -> "subprocess.CompletedProcess[str]":
    """Runs it to its end, whatever that is."""
    try:
        return subprocess.run([program(), *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, check=False, timeout=timeout, **_TEXT)
    except FileNotFoundError:
        raise _missing() from None


def checked(arguments: Sequence[str]) -> str:
    """What it prints when it succeeds."""
    done = call(arguments)
    if done.returncode != 0:
        raise LlmosError(done.stderr.strip() or f"llmos {arguments[0]} exited with code {done.returncode}", done.returncode)
    return done.stdout


@contextmanager
def lines(arguments: Sequence[str]) -> Iterator[Iterator[str]]:
    """Yield an iterator over the CLI's output lines. The iterator raises `LlmosError` if the CLI fails."""
    try:
        process = subprocess.Popen([program(), *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **_TEXT)
    except FileNotFoundError:
        raise _missing() from None
    with process:
        try:
            yield _checked_lines(process)
        finally:
            process.terminate()


def _checked_lines(process: "subprocess.Popen[str]") -> Iterator[str]:
    assert process.stdout is not None
    last: Deque[str] = deque(maxlen=2)  # an error message and its hint
    for line in process.stdout:
        last.append(line)
        yield line
    if process.wait() != 0:
        raise LlmosError(f"llmos exited with code {process.returncode}:\n{''.join(last).rstrip()}", process.returncode)


def _missing() -> LlmosError:
    return LlmosError(f"the llmos binary was not found (tried {program()}); add llmos to PATH, or set LLMOS_PROGRAM to its path", 127)
