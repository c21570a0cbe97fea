"""What runs on a node for llmos.submit and llmos.map: python -m llmos._worker calls the function and leaves its value."""

from __future__ import annotations

import base64
import contextlib
import io
import os
import sys
import zlib
from typing import Any, BinaryIO, Dict

from . import _main, _raised
from ._error import LlmosError
from ._packing import FILE, FOLDER, MISSING, SHORT, VALUE_FILE, Packed


def main() -> int:
    """Call the function, write its return value or exception to the output file, and return the exit code."""
    output, pid = os.path.abspath(VALUE_FILE), os.getpid()
    try:
        with _sent() as source:
            packed = Packed(source)
            if refusal := packed.refusal():
                raise LlmosError(f"{refusal}\nhint: submit from the same Python version that the nodes use", 2)
            try:
                import cloudpickle
            except ImportError:
                raise LlmosError(f"cloudpickle is not installed for {sys.executable} on the node\nhint: {MISSING}", 2) from None
            _settle(packed)
            _main.replace_main_module()
            function = packed.function()
            args, kwargs = packed.call(int(os.environ["LLMOS_ARRAY_INDEX"]))
        _leave(cloudpickle, function(*args, **kwargs), output)
    except BaseException as e:
        if os.getpid() != pid:  # a process that the function forked
            raise
        _report_exception(e, output)
        return e.code if isinstance(e, SystemExit) and isinstance(e.code, int) and 0 < e.code < 256 else 1
    return 0


def load_definitions(namespace: Dict[str, Any]) -> None:
    """Load the functions, classes and globals of the submitter's script in a spawned process."""
    _main.use_namespace(namespace)
    with _sent() as source:
        packed, index = Packed(source), int(os.environ["LLMOS_ARRAY_INDEX"])
        packed.function()
        if index in packed.about.get("calls_with_definitions", ()):
            packed.call(index)


def _report_exception(error: BaseException, path: str) -> None:
    import traceback

    trace = error.__traceback__ and error.__traceback__.tb_next  # omit the worker's frame
    text = "".join(traceback.format_exception(type(error), error, trace))
    with contextlib.suppress(OSError, ValueError):  # the function may have closed standard error
        print(text, end="", file=sys.stderr, flush=True)
    with open(path + ".part", "wb") as to:
        to.write(_raised.encode(error, text, int(os.environ.get("LLMOS_EPOCH", "0"))))
    os.rename(path + ".part", path)


def _sent() -> BinaryIO:
    short = os.environ.get(SHORT, "")  # stays set for spawned processes
    if short:
        return io.BytesIO(zlib.decompress(base64.b64decode(short)))
    return open(os.path.join(os.environ["LLMOS_INPUTS"], FOLDER, FILE), "rb")


def _settle(packed: Packed) -> None:
    """Finds modules and files where the caller does, as far as they are on this node."""
    sys.path[:0] = [p for p in packed.about["path"] if p not in sys.path]
    try:
        os.chdir(packed.about["folder"])
    except OSError as e:
        print(
            f"llmos: running the function in an empty directory, because {packed.about['folder']} is not accessible on this node: {e.strerror}",
            file=sys.stderr,
        )


def _leave(cloudpickle: Any, value: Any, path: str) -> None:
    try:
        with open(path + ".part", "wb") as to:
            cloudpickle.dump(value, to)
    except OSError:
        raise  # a full disk, for one
    except Exception as e:  # of any object's own methods
        raise LlmosError(
            f"cannot pickle the function's return value: {type(e).__name__}: {e}"
            "\nhint: return a picklable value, such as a number, a string, an array or a file path", 2,
        ) from e
    os.rename(path + ".part", path)


if __name__ == "__main__":
    sys.exit(main())
