"""Encodes and decodes the exception that a submitted function raises on a node.

The worker writes the exception to `value.pickle`, the file that otherwise holds the function's return
value. The agent stores that file even though the task fails.
"""

from __future__ import annotations

import contextlib
import pickle
from typing import Optional

from ._error import LlmosError
from ._raised import RemoteTraceback

MAX_FILE_BYTES = 64 << 20

_MAGIC = b"llmos exception\n"  # prefix that distinguishes an exception from a return value
_MAX_TRACEBACK_CHARS = 1 << 20
_MAX_SUMMARY_CHARS = 1000


def encode_exception(error: BaseException, traceback: str, attempt: int) -> bytes:
    """Encode an exception and its traceback as the content of `value.pickle`.

    A `RuntimeError` replaces an exception that cannot be pickled or that exceeds `MAX_FILE_BYTES`.
    """

    def build_content(pickled: bytes) -> bytes:
        return _MAGIC + pickle.dumps((attempt, traceback[-_MAX_TRACEBACK_CHARS:], pickled), protocol=4)

    with contextlib.suppress(Exception):  # an exception's pickling methods can raise any error
        content = build_content(_pickle_exception(error))
        if len(content) <= MAX_FILE_BYTES:
            return content
    return build_content(pickle.dumps(RuntimeError(f"{type(error).__name__}: {error}"[:_MAX_SUMMARY_CHARS]), protocol=4))


def _pickle_exception(error: BaseException) -> bytes:
    try:
        from ._picklers import dumps_exception
    except ImportError:  # without cloudpickle, the worker must still report that it is missing
        return pickle.dumps(error, protocol=4)
    return dumps_exception(error)


def decode_exception(content: bytes, job: str, attempt: int) -> Optional[BaseException]:
    """Return the exception in the content of `value.pickle`, or `None` if the file holds no exception of that attempt."""
    if not content.startswith(_MAGIC):
        return None
    written_by, traceback, pickled = pickle.loads(content[len(_MAGIC) :])
    if written_by != attempt:
        return None
    try:
        error = pickle.loads(pickled)
    except Exception as e:  # for example, the exception's module is not installed here
        error = _unpickling_error(job, e)
    return _attach_traceback(error, traceback)


def _unpickling_error(job: str, cause: Exception) -> LlmosError:
    return LlmosError(f"job {job} raised an exception that cannot be unpickled on this machine: {cause}\nhint: to see the traceback, run: llmos logs {job}", 1)


def _attach_traceback(error: BaseException, traceback: str) -> BaseException:
    """Append the node's traceback to the end of the chain of causes."""
    last, seen = error, {id(error)}
    while last.__cause__ is not None and id(last.__cause__) not in seen:
        last = last.__cause__
        seen.add(id(last))
    last.__cause__ = RemoteTraceback(traceback)
    return error
