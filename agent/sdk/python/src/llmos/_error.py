"""The exceptions that the SDK raises when a request to llmos fails or times out.

Stored pickles refer to `LlmosError` and `timeout_error` in this module, so do not move them.
"""

from __future__ import annotations

import concurrent.futures
from typing import Any, Tuple


class LlmosError(RuntimeError):
    """The SDK raises this error when llmos rejects a request or an operation fails."""

    def __init__(self, message: str, code: int) -> None:
        super().__init__(message)
        self.code = code
        """The exit code that the `llmos` CLI uses for the error.

        The common codes are 2 (invalid input), 3 (not found), 4 (permission denied), 5 (unavailable or timed out), 6
        (conflict) and 7 (limit reached).
        """

    def __reduce__(self) -> Tuple[Any, ...]:
        return type(self), (str(self), self.code)


def timeout_error(message: str) -> TimeoutError:
    """Return an error that is also a `concurrent.futures.TimeoutError`, a separate class before Python 3.11."""
    return _TimeoutError(message)


_TimeoutError: type[TimeoutError] = TimeoutError
if not issubclass(TimeoutError, concurrent.futures.TimeoutError):
    _TimeoutError = type("TimeoutError", (TimeoutError, concurrent.futures.TimeoutError), {"__reduce__": lambda self: (timeout_error, self.args)})
