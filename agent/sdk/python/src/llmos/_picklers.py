"""Picklers for submitted calls and for the exceptions that they raise.

Import this module only inside functions, because it requires the optional cloudpickle package.
"""

from __future__ import annotations

import io
import pickle
import sys
from types import FunctionType, MemberDescriptorType
from typing import Any, BinaryIO, Callable, Dict, Tuple

import cloudpickle

from ._main import define, main_globals
from ._raised import builtin_base, new_exception, set_exception_state

# The order matters, because setting __cause__ also changes __suppress_context__.
_CHAINING_ATTRIBUTES = ("__cause__", "__context__", "__suppress_context__")
_MAX_TEXT_CHARS = 1000


class _LazyReduction:
    """A placeholder whose pickled form is computed only when the pickler reaches the placeholder."""

    def __init__(self, reduce: Callable[[], Tuple[Any, ...]]) -> None:
        self._reduce = reduce

    def __reduce__(self) -> Tuple[Any, ...]:
        return self._reduce()


class _CallPickler(cloudpickle.CloudPickler):  # type: ignore[misc]
    """Records the top-level functions and classes of `__main__` that it pickles."""

    def __init__(self, file: BinaryIO) -> None:
        super().__init__(file)
        self.definitions: Dict[str, Any] = {}
        self._main = vars(sys.modules["__main__"])
        attributes = {name: self._main[name] for name in ("__package__", "__file__") if name in self._main}
        # Make the script's functions share one dictionary of globals. By default, cloudpickle creates one per pickle.
        self.globals_ref[id(self._main)] = _LazyReduction(lambda: (main_globals, (attributes,)))

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, (type, FunctionType)):
            name = value.__qualname__
            if self._main.get(name) is value:
                self.definitions[name] = value
        return super().reducer_override(value)


def dump_with_definitions(value: Any, file: BinaryIO) -> bool:
    """Pickle a function or its arguments, and return whether they use functions or classes from `__main__`."""
    pickler = _CallPickler(file)
    # The pickler reaches this object after `value`, when it has recorded all definitions.
    definitions = _LazyReduction(lambda: (dict, (list(pickler.definitions.items()),)))
    pickler.dump(_LazyReduction(lambda: (define, (value, definitions))))
    return bool(pickler.definitions)


class _ExceptionPickler(cloudpickle.CloudPickler):  # type: ignore[misc]
    """Pickles exceptions with their attributes and causes.

    By default, pickle drops the cause and calls the class with `args`. That call fails or changes
    the message if the class has its own constructor.
    """

    def __init__(self, file: BinaryIO, convert: Callable[[Any], Any]) -> None:
        super().__init__(file)
        self._convert = convert

    def reducer_override(self, value: Any) -> Any:
        if not isinstance(value, BaseException):
            return super().reducer_override(value)
        cls, base = type(value), builtin_base(type(value))
        state = {name: getattr(value, name) for name in _CHAINING_ATTRIBUTES}
        if cls.__reduce__ is not base.__reduce__ or cls.__reduce_ex__ is not base.__reduce_ex__ or cls in self.dispatch_table:
            # The exception class has its own pickling method, so use that method.
            reduce = self.dispatch_table.get(cls)
            reduced: Any = reduce(value) if reduce else value.__reduce_ex__(self.proto)
            if isinstance(reduced, str) or any(part is not None for part in reduced[3:]):
                return reduced
            create, arguments = reduced[:2]
            own_state = reduced[2] if len(reduced) > 2 else None
            if own_state is None:
                state.update(self._collect_attributes(value))
        else:
            create, arguments, own_state = new_exception, (cls, self._base_arguments(value)), None
            state.update(self._collect_attributes(value), args=tuple(self._convert(a) for a in value.args))
        return create, arguments, (own_state, state), None, None, set_exception_state

    def _base_arguments(self, error: Any) -> Tuple[Any, ...]:
        """Return the arguments for the constructor of the built-in base class."""
        if any(cls.__name__ == "BaseExceptionGroup" for cls in builtin_base(type(error)).__mro__):
            return error.message, error.exceptions
        return tuple(self._convert(argument) for argument in error.__reduce__()[1])

    def _collect_attributes(self, error: BaseException) -> Dict[str, Any]:
        attributes = dict(vars(error))
        for cls in type(error).__mro__:
            for name, member in vars(cls).items():
                # Skip AttributeError.obj, as pickle does, because it can be a large object such as a model.
                if isinstance(member, MemberDescriptorType) and not name.startswith("__") and (cls, name) != (AttributeError, "obj"):
                    slot = getattr(error, name, None)
                    if slot is not None or (cls.__module__ != "builtins" and hasattr(error, name)):
                        attributes[name] = slot
        return {name: self._convert(attribute) for name, attribute in attributes.items()}


def dumps_exception(error: BaseException) -> bytes:
    """Pickle an exception. An argument or attribute that cannot be pickled becomes its `repr`."""
    return _dump_and_verify(error, _make_picklable)


def _make_picklable(value: Any) -> Any:
    if not isinstance(value, BaseException):
        try:
            _dump_and_verify(value, lambda part: part)
        except Exception:  # an object's pickling methods can raise any exception
            return repr(value)[:_MAX_TEXT_CHARS]
    return value


def _dump_and_verify(value: Any, convert: Callable[[Any], Any]) -> bytes:
    """Pickle a value, and verify that the pickle can be loaded."""
    buffer = io.BytesIO()
    _ExceptionPickler(buffer, convert).dump(value)
    pickle.loads(buffer.getvalue())
    return buffer.getvalue()
