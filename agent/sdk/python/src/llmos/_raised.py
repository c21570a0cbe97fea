"""Rebuilds an exception that a submitted function raised on a node.

Stored pickles refer to this module and its definitions by name, so do not rename or move them.
"""

from __future__ import annotations

import contextlib
from typing import Any, Dict, Tuple, Type


class RemoteTraceback(Exception):
    """The traceback from the node, which Python prints above the local traceback."""

    def __init__(self, text: str) -> None:
        super().__init__(text)

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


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
