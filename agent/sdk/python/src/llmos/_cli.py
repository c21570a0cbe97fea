"""Runs the `llmos` CLI as a subprocess."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from collections import deque
from contextlib import contextmanager
from typing import Any, Deque, Dict, Iterator, List, Mapping, Optional, Sequence, Set

from ._error import LlmosError


def find_binary() -> str:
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


_TEXT_DECODING: Dict[str, Any] = {"encoding": "utf-8", "errors": "replace"}  # a task's log can contain invalid UTF-8

_OWNER_NOTICE = re.compile(r"^llmos: the name \S+ refers to job \S+ of user .*\n", re.MULTILINE)

_reported_omissions: Set[str] = set()  # the CLI's notices about files that an upload omits


def _forward_notices(text: str) -> str:
    """Print the CLI's notices about other users' jobs to standard error, and return the remaining text."""
    for notice in _OWNER_NOTICE.findall(text):
        sys.stderr.write(notice)
    return _OWNER_NOTICE.sub("", text)


def flags(**values: object) -> List[str]:
    """Convert keyword arguments to CLI flags. A list or a mapping repeats its flag. `None` and `False` omit the flag."""
    arguments = []
    for name, value in values.items():
        flag = "--" + name.replace("_", "-")
        if value is True:
            arguments.append(flag)
        elif isinstance(value, Mapping):
            arguments += [f"{flag}={key}={item}" for key, item in value.items()]
        elif isinstance(value, (list, tuple)):
            arguments += [f"{flag}={item}" for item in value]
        elif value is not None and value is not False:
            arguments.append(f"{flag}={value}")
    return arguments


def run_cli(arguments: Sequence[str], timeout: Optional[float] = None) -> "subprocess.CompletedProcess[str]":
    """Run the CLI and capture its output. A nonzero exit code does not raise an exception."""
    try:
        completed = subprocess.run([find_binary(), *arguments], capture_output=True, check=False, timeout=timeout, **_TEXT_DECODING)
    except FileNotFoundError:
        raise _binary_not_found_error() from None
    completed.stderr = _forward_notices(completed.stderr)
    return completed


def cli_output(arguments: Sequence[str], *, print_warnings: bool = False) -> str:
    """Run the CLI and return its standard output. Raise `LlmosError` if the CLI fails."""
    completed = run_cli(arguments)
    if completed.returncode != 0:
        raise LlmosError(completed.stderr.strip() or f"llmos {arguments[0]} exited with code {completed.returncode}", completed.returncode)
    if print_warnings:
        for line in completed.stderr.splitlines():
            is_new_omission = line.startswith("not uploading ") and line not in _reported_omissions
            if is_new_omission:
                _reported_omissions.add(line)
            if is_new_omission or line.startswith("warning: "):
                print(f"llmos: {line}", file=sys.stderr)
    return completed.stdout


@contextmanager
def stream_cli_lines(arguments: Sequence[str]) -> Iterator[Iterator[str]]:
    """Yield an iterator over the CLI's output lines. The iterator raises `LlmosError` if the CLI fails."""
    try:
        process = subprocess.Popen([find_binary(), *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **_TEXT_DECODING)
    except FileNotFoundError:
        raise _binary_not_found_error() from None
    with process:
        try:
            yield _read_lines_and_check_exit(process)
        finally:
            process.terminate()


def _read_lines_and_check_exit(process: "subprocess.Popen[str]") -> Iterator[str]:
    assert process.stdout is not None
    last: Deque[str] = deque(maxlen=2)  # if the CLI fails, its last two lines are the error and the hint
    for line in process.stdout:
        if not _forward_notices(line):
            continue
        last.append(line)
        yield line
    if process.wait() != 0:
        raise LlmosError(f"llmos exited with code {process.returncode}:\n{''.join(last).rstrip()}", process.returncode)


def _binary_not_found_error() -> LlmosError:
    return LlmosError(f"the llmos binary was not found (tried {find_binary()}); add llmos to PATH, or set LLMOS_PROGRAM to its path", 127)
