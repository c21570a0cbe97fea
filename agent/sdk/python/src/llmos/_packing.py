"""A function and the arguments of its calls, as they travel to the nodes: one file, of which each call reads its part.

The function, the calls and a table lie behind each other, and then the table's length in 8 bytes. So the calls can be
written as they are drawn, and none is in memory twice."""

from __future__ import annotations

import os
import pickle
import struct
import sys
from typing import Any, BinaryIO, Callable, Dict, Iterable, List, Mapping, Optional, Sequence, Tuple

from ._error import LlmosError

Call = Tuple[Sequence[Any], Mapping[str, Any]]

MISSING = "run: pip install cloudpickle"

WORKER_ARGUMENTS = ["-m", "llmos._worker"]  # the agent recognizes a function by these arguments
VALUE_FILE = "value.pickle"  # in which the function's value comes back
SHORT = "FUNCTION_CALL"  # the variable that brings what is small to the node
FILE = "calls.pickle"  # what brings the rest
FOLDER = "function"  # of the inputs that it is in


def name_of(function: Callable[..., Any]) -> str:
    """What people call a function; of functools.partial the one below."""
    inner = getattr(function, "func", function)
    return str(getattr(inner, "__name__", type(inner).__name__))


def pack(to: BinaryIO, function: Callable[..., Any], calls: Iterable[Call]) -> int:
    """Writes them, and gives how many calls there are."""
    try:
        import cloudpickle  # noqa: F401
    except ImportError:
        raise LlmosError(f"submitting a function requires cloudpickle, which is not installed\nhint: {MISSING}", 2) from None
    ends: List[int] = []
    calls_with_definitions: List[int] = []
    _dump(function, to, name_of(function))
    ends.append(to.tell())
    for i, call in enumerate(calls):
        if _dump(call, to, f"call {i} of {name_of(function)}"):
            calls_with_definitions.append(i)
        ends.append(to.tell())
    about = {
        "python": list(sys.version_info[:3]), "folder": os.getcwd(), "path": [os.path.abspath(p) for p in sys.path], "ends": ends,
        "calls_with_definitions": calls_with_definitions,
    }  # fmt: skip
    table = pickle.dumps(about, protocol=4)  # every Python since 3.4 reads it
    to.write(table + struct.pack(">Q", len(table)))
    return len(ends) - 1


def _dump(what: Any, to: BinaryIO, name: str) -> bool:
    from ._picklers import dump_with_definitions

    try:
        return dump_with_definitions(what, to)
    except Exception as e:  # of any object's own methods
        raise LlmosError(
            f"cannot pickle {name}: {type(e).__name__}: {e}\nhint: create files, locks and connections inside the function instead of passing them in", 2,
        ) from e


class Packed:
    """What pack has written."""

    def __init__(self, source: BinaryIO) -> None:
        self._source = source
        end = source.seek(-8, os.SEEK_END)
        (length,) = struct.unpack(">Q", source.read(8))
        source.seek(end - length)
        self.about: Dict[str, Any] = pickle.loads(source.read(length))

    def refusal(self) -> Optional[str]:
        """Why this Python cannot run it; None: it can."""
        theirs, own = self.about["python"], list(sys.version_info[:3])
        if theirs[:2] == own[:2]:
            return None
        node = os.environ.get("LLMOS_NODE_NAME", "(unknown)")
        return f"the function was submitted from Python {_dotted(theirs)}, but {sys.executable} on node {node} is Python {_dotted(own)}"

    def function(self) -> Callable[..., Any]:
        """The function."""
        function: Callable[..., Any] = self._part(0)
        return function

    def call(self, i: int) -> Call:
        """The arguments of one call."""
        args, kwargs = self._part(i + 1)
        return args, kwargs

    def _part(self, i: int) -> Any:
        self._source.seek(self.about["ends"][i - 1] if i else 0)
        return pickle.load(self._source)


def _dotted(version: List[int]) -> str:
    return ".".join(str(part) for part in version)
