"""Reads and writes the call file, which holds a submitted function and its arguments.

The file contains the pickled function, the pickled arguments of each call, a metadata table, and
the table's length in 8 bytes. Each job of the array reads only its own call. The table comes last,
so that the writer can stream the calls without a second copy in memory.
"""

from __future__ import annotations

import os
import pickle
import struct
import sys
from typing import Any, BinaryIO, Callable, Dict, Iterable, List, Mapping, Optional, Sequence, Tuple

from ._error import LlmosError

Call = Tuple[Sequence[Any], Mapping[str, Any]]

INSTALL_CLOUDPICKLE_HINT = "run: pip install cloudpickle"

WORKER_ARGUMENTS = ["-m", "llmos._worker"]  # the agent recognizes a function by these arguments
VALUE_FILE = "value.pickle"  # output file that holds the function's return value or exception
INLINE_CALL_VARIABLE = "FUNCTION_CALL"  # environment variable that holds a small call file
CALL_FILE = "calls.pickle"  # name of a call file that is uploaded as an artifact
CALL_INPUT_DIR = "function"  # subdirectory of $LLMOS_INPUTS that holds an uploaded call file


def function_name(function: Callable[..., Any]) -> str:
    """Return a function's name. For a `functools.partial`, return the name of the wrapped function."""
    inner = getattr(function, "func", function)
    return str(getattr(inner, "__name__", type(inner).__name__))


def write_call_file(file: BinaryIO, function: Callable[..., Any], calls: Iterable[Call]) -> int:
    """Write a function and its calls to `file`, and return the number of calls."""
    try:
        import cloudpickle  # noqa: F401
    except ImportError:
        raise LlmosError(f"submitting a function requires cloudpickle, which is not installed\nhint: {INSTALL_CLOUDPICKLE_HINT}", 2) from None
    end_offsets: List[int] = []
    calls_with_definitions: List[int] = []
    _write_pickle(function, file, function_name(function))
    end_offsets.append(file.tell())
    for i, call in enumerate(calls):
        if _write_pickle(call, file, f"call {i} of {function_name(function)}"):
            calls_with_definitions.append(i)
        end_offsets.append(file.tell())
    metadata = {
        "python": list(sys.version_info[:3]), "folder": os.getcwd(), "path": [os.path.abspath(p) for p in sys.path], "ends": end_offsets,
        "calls_with_definitions": calls_with_definitions,
    }  # fmt: skip
    table = pickle.dumps(metadata, protocol=4)  # Python 3.4 and later can read protocol 4
    file.write(table + struct.pack(">Q", len(table)))
    return len(end_offsets) - 1


def _write_pickle(value: Any, file: BinaryIO, name: str) -> bool:
    from ._picklers import dump_with_definitions

    try:
        return dump_with_definitions(value, file)
    except Exception as e:  # an object's pickling methods can raise any exception
        raise LlmosError(
            f"cannot pickle {name}: {type(e).__name__}: {e}\nhint: create files, locks and connections inside the function instead of passing them in", 2,
        ) from e


class CallFileReader:
    """Reads a file that `write_call_file` wrote."""

    def __init__(self, source: BinaryIO) -> None:
        self._source = source
        end = source.seek(-8, os.SEEK_END)
        (length,) = struct.unpack(">Q", source.read(8))
        source.seek(end - length)
        self.metadata: Dict[str, Any] = pickle.loads(source.read(length))

    def version_mismatch(self) -> Optional[str]:
        """Return an error message if the submitter used another minor version of Python, or else
        `None`.
        """
        submitted, local = self.metadata["python"], list(sys.version_info[:3])
        if submitted[:2] == local[:2]:
            return None
        node = os.environ.get("LLMOS_NODE_NAME", "(unknown)")
        return f"the function was submitted from Python {_format_version(submitted)}, but {sys.executable} on node {node} is Python {_format_version(local)}"

    def load_function(self) -> Callable[..., Any]:
        """Unpickle and return the submitted function."""
        function: Callable[..., Any] = self._load_pickle(0)
        return function

    def load_call(self, i: int) -> Call:
        """Unpickle and return the positional and keyword arguments of call `i`."""
        args, kwargs = self._load_pickle(i + 1)
        return args, kwargs

    def _load_pickle(self, i: int) -> Any:
        self._source.seek(self.metadata["ends"][i - 1] if i else 0)
        return pickle.load(self._source)


def _format_version(version: List[int]) -> str:
    return ".".join(str(part) for part in version)
