"""Recreates on a node the `__main__` module of the script that submitted a function.

cloudpickle pickles the functions and classes of a script by value, but `pickle` and `multiprocessing`
look them up by name in `__main__`. The worker therefore loads them into a new `__main__` module.

Stored pickles refer to `main_globals` and `define` in this module, so do not rename or move them.
"""

from __future__ import annotations

import importlib.util
import sys
from types import ModuleType
from typing import Any, Dict, TypeVar

_T = TypeVar("_T")

_namespace: Dict[str, Any] = {}


def replace_main_module() -> None:
    """Install an empty `__main__` module, into which the worker unpickles the submitting script's functions and classes."""
    module = ModuleType("__main__")
    # multiprocessing runs this module in each spawned process.
    module.__spec__ = importlib.util.find_spec("llmos._spawned")
    sys.modules["__main__"] = module
    use_namespace(vars(module))


def use_namespace(namespace: Dict[str, Any]) -> None:
    """Set the dictionary in which unpickling stores the submitting script's functions, classes and globals."""
    global _namespace
    _namespace = namespace


def main_globals(attributes: Dict[str, Any]) -> Dict[str, Any]:
    """Return the globals that all functions of the submitting script share. Unpickling calls this function."""
    _namespace.update(attributes)
    return _namespace


def define(value: _T, definitions: Dict[str, Any]) -> _T:
    """Bind the functions and classes that `value` uses to their names. Unpickling calls this function."""
    _namespace.update(definitions)
    return value
