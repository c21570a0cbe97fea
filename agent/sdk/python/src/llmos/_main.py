"""Recreates the submitter's `__main__` module on a node.

cloudpickle sends the functions and classes of a script by value, but `pickle` and `multiprocessing`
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
    """Install an empty `__main__` module that receives the submitter's definitions."""
    module = ModuleType("__main__")
    # multiprocessing runs this module in each spawned process.
    module.__spec__ = importlib.util.find_spec("llmos._spawned")
    sys.modules["__main__"] = module
    use_namespace(vars(module))


def use_namespace(namespace: Dict[str, Any]) -> None:
    """Set the dictionary that receives the submitter's definitions."""
    global _namespace
    _namespace = namespace


def main_globals(attributes: Dict[str, Any]) -> Dict[str, Any]:
    """Return the globals that all functions of the submitter's script share. Pickles call this function."""
    _namespace.update(attributes)
    return _namespace


def define(value: _T, definitions: Dict[str, Any]) -> _T:
    """Bind the functions and classes that `value` uses to their names. Pickles call this function."""
    _namespace.update(definitions)
    return value
