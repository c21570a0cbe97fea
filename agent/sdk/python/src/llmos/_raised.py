"""The format in which an exception returns from a node.

The worker writes the exception to the job's output file in place of the return value. The agent
stores that file although the task fails.
"""

from __future__ import annotations

import base64
import contextlib
import pickle
import zlib
from typing import Any, Dict, Optional, Tuple, Type

from ._error import LlmosError

MAX_FILE_BYTES = 64 << 20

_MAGIC = b"llmos exception\n"  # distinguishes the file from a return value
_MAX_TRACEBACK_CHARS = 1 << 20
_MAX_SUMMARY_CHARS = 1000
_LOG_PREFIX = "@llmos raised "  # earlier SDKs print the exception as a log line


class RemoteTraceback(Exception):
    """The traceback from the node, which Python prints above the local traceback."""

    def __init__(self, text: str) -> None:
        super().__init__(text)

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


def encode(error: BaseException, traceback: str, attempt: int) -> bytes:
    """Return the content of the output file. An exception that cannot be sent becomes a `RuntimeError`."""

    def file(pickled: bytes) -> bytes:
        return _MAGIC + pickle.dumps((attempt, traceback[-_MAX_TRACEBACK_CHARS:], pickled), protocol=4)

    with contextlib.suppress(Exception):  # from the exception's own methods
        content = file(_dumps(error))
        if len(content) <= MAX_FILE_BYTES:
            return content
    return file(pickle.dumps(RuntimeError(f"{type(error).__name__}: {error}"[:_MAX_SUMMARY_CHARS]), protocol=4))


def _dumps(error: BaseException) -> bytes:
    try:
        from ._picklers import dumps_exception
    except ImportError:  # the error reports that cloudpickle is missing
        return pickle.dumps(error, protocol=4)
    return dumps_exception(error)


def decode(content: bytes, job: str, attempt: int) -> Optional[BaseException]:
    """Return the exception in an output file, or `None` if the file holds no exception of that attempt."""
    if not content.startswith(_MAGIC):
        return None
    written_by, traceback, pickled = pickle.loads(content[len(_MAGIC) :])
    if written_by != attempt:
        return None
    try:
        error = pickle.loads(pickled)
    except Exception as e:  # for example, the exception's module is not installed here
        error = _unreadable(job, e)
    return _with_traceback(error, traceback)


def _unreadable(job: str, cause: Exception) -> LlmosError:
    return LlmosError(f"job {job} raised an exception that cannot be unpickled on this machine: {cause}\nhint: to see the traceback, run: llmos logs {job}", 1)


def _with_traceback(error: BaseException, traceback: str) -> BaseException:
    """Append the node's traceback to the end of the chain of causes."""
    last, seen = error, {id(error)}
    while last.__cause__ is not None and id(last.__cause__) not in seen:
        last = last.__cause__
        seen.add(id(last))
    last.__cause__ = RemoteTraceback(traceback)
    return error


def builtin_base(cls: Type[BaseException]) -> Type[BaseException]:
    """Return the built-in exception class that determines the memory layout of `cls`."""
    while cls.__module__ != "builtins" and cls.__base__ is not None and issubclass(cls.__base__, BaseException):
        cls = cls.__base__
    return cls if cls.__module__ == "builtins" else next(c for c in cls.__mro__ if c.__module__ == "builtins")


def new_exception(cls: Type[BaseException], arguments: Tuple[Any, ...]) -> BaseException:
    """Create an exception without calling the constructor of its class. Pickles call this function."""
    base = builtin_base(cls)
    error = base.__new__(cls, *arguments)
    with contextlib.suppress(TypeError):  # the subclass replaced the arguments of its base class
        base.__init__(error, *arguments)
    return error


def set_exception_state(error: BaseException, state: Tuple[Any, Dict[str, Any]]) -> None:
    """Restore the state that the class defines, and then the attributes. Pickles call this function."""
    own_state, attributes = state
    if own_state is not None:
        error.__setstate__(own_state)
    for name, value in attributes.items():
        with contextlib.suppress(AttributeError):  # the constructor has set the read-only attributes
            object.__setattr__(error, name, value)


def is_raised(line: str) -> bool:
    """Return whether a log line, with or without an array index, holds an exception from an earlier SDK."""
    return line.startswith(_LOG_PREFIX) or (line.startswith("[") and line.partition("] ")[2].startswith(_LOG_PREFIX))


def decode_log(log: str, job: str) -> Optional[BaseException]:
    """Return the exception that the worker of an earlier SDK printed, or `None`."""
    for line in reversed(log.splitlines()):
        if line.startswith(_LOG_PREFIX):
            try:
                error, traceback = pickle.loads(zlib.decompress(base64.b64decode(line[len(_LOG_PREFIX) :])))
            except Exception as e:  # a pickle can raise any exception
                return _unreadable(job, e)
            return _with_traceback(error, traceback)
    return None
