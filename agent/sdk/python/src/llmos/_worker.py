"""The worker that runs a function from `llmos.submit` or `llmos.map` on a node.

The worker calls the function and writes the return value to `value.pickle`. Stored jobs run
`python -m llmos._worker`, and the agent recognizes that command, so do not rename this module.
"""

from __future__ import annotations

import base64
import contextlib
import io
import os
import sys
import zlib
from typing import Any, BinaryIO, Dict

from . import _main
from ._call_file import CALL_FILE, CALL_INPUT_DIR, INLINE_CALL_VARIABLE, INSTALL_CLOUDPICKLE_HINT, VALUE_FILE, CallFileReader
from ._error import LlmosError
from ._exception_file import encode_exception


def main() -> int:
    """Call the function, write its return value or exception to `value.pickle`, and return the exit code."""
    output, pid = os.path.abspath(VALUE_FILE), os.getpid()
    try:
        with _open_call_file() as source:
            reader = CallFileReader(source)
            if mismatch := reader.version_mismatch():
                raise LlmosError(f"{mismatch}\nhint: submit from the same Python version that the nodes use", 2)
            try:
                import cloudpickle
            except ImportError:
                raise LlmosError(f"cloudpickle is not installed for {sys.executable} on the node\nhint: {INSTALL_CLOUDPICKLE_HINT}", 2) from None
            _use_submitter_paths(reader)
            _main.replace_main_module()
            function = reader.load_function()
            args, kwargs = reader.load_call(int(os.environ["LLMOS_ARRAY_INDEX"]))
        _write_return_value(cloudpickle, function(*args, **kwargs), output)
    except BaseException as e:
        if os.getpid() != pid:  # only the worker reports exceptions, not a child that it forked
            raise
        _report_exception(e, output)
        return e.code if isinstance(e, SystemExit) and isinstance(e.code, int) and 0 < e.code < 256 else 1
    return 0


def load_definitions(namespace: Dict[str, Any]) -> None:
    """Load the functions, classes and globals of the submitting script in a spawned process."""
    _main.use_namespace(namespace)
    with _open_call_file() as source:
        reader, index = CallFileReader(source), int(os.environ["LLMOS_ARRAY_INDEX"])
        reader.load_function()
        if index in reader.metadata.get("calls_with_definitions", ()):
            reader.load_call(index)


def _report_exception(error: BaseException, path: str) -> None:
    import traceback

    trace = error.__traceback__ and error.__traceback__.tb_next  # omit the worker's frame
    text = "".join(traceback.format_exception(type(error), error, trace))
    with contextlib.suppress(OSError, ValueError):  # the function may have closed standard error
        print(text, end="", file=sys.stderr, flush=True)
    with open(path + ".part", "wb") as file:
        file.write(encode_exception(error, text, int(os.environ.get("LLMOS_EPOCH", "0"))))
    os.rename(path + ".part", path)


def _open_call_file() -> BinaryIO:
    inline = os.environ.get(INLINE_CALL_VARIABLE, "")  # stays set, because spawned processes also read the call file
    if inline:
        return io.BytesIO(zlib.decompress(base64.b64decode(inline)))
    return open(os.path.join(os.environ["LLMOS_INPUTS"], CALL_INPUT_DIR, CALL_FILE), "rb")


def _use_submitter_paths(reader: CallFileReader) -> None:
    """Use the module search path of the process that submitted the function.

    Also change to the working directory of that process, if this node has the directory.
    """
    sys.path[:0] = [p for p in reader.metadata["path"] if p not in sys.path]
    try:
        os.chdir(reader.metadata["folder"])
    except OSError as e:
        print(
            f"llmos: running the function in an empty directory, because {reader.metadata['folder']} is not accessible on this node: {e.strerror}",
            file=sys.stderr,
        )


def _write_return_value(cloudpickle: Any, value: Any, path: str) -> None:
    try:
        with open(path + ".part", "wb") as file:
            cloudpickle.dump(value, file)
    except OSError:
        raise  # an I/O error, such as a full disk, is not a pickling error
    except Exception as e:  # an object's pickling methods can raise any exception
        raise LlmosError(
            f"cannot pickle the function's return value: {type(e).__name__}: {e}"
            "\nhint: return a picklable value, such as a number, a string, an array or a file path", 2,
        ) from e
    os.rename(path + ".part", path)


if __name__ == "__main__":
    sys.exit(main())
