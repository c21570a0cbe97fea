"""Picklers for calls and exceptions. Import this module late, because cloudpickle is optional."""

from __future__ import annotations

import io
import pickle
import sys
from types import FunctionType, MemberDescriptorType
from typing import Any, BinaryIO, Callable, Dict, Tuple

import cloudpickle

from ._main import define, main_globals
from ._raised import builtin_base, new_exception, set_exception_state

_CHAIN = ("__cause__", "__context__", "__suppress_context__")  # setting __cause__ changes __suppress_context__
_MAX_TEXT_CHARS = 1000


class _Reduced:
    """Pickles as the call that `reduce` returns when the pickler reaches this object."""

    def __init__(self, reduce: Callable[[], Tuple[Any, ...]]) -> None:
        self._reduce = reduce

    def __reduce__(self) -> Tuple[Any, ...]:
        return self._reduce()


class _CallPickler(cloudpickle.CloudPickler):  # type: ignore[misc]
    """Records the top-level functions and classes of `__main__` that it pickles."""

    def __init__(self, to: BinaryIO) -> None:
        super().__init__(to)
        self.definitions: Dict[str, Any] = {}
        self._main = vars(sys.modules["__main__"])
        attributes = {name: self._main[name] for name in ("__package__", "__file__") if name in self._main}
        # By default, cloudpickle gives the functions of each pickle a new dictionary of globals.
        self.globals_ref[id(self._main)] = _Reduced(lambda: (main_globals, (attributes,)))

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, (type, FunctionType)):
            name = value.__qualname__
            if self._main.get(name) is value:
                self.definitions[name] = value
        return super().reducer_override(value)


def dump_with_definitions(value: Any, to: BinaryIO) -> bool:
    """Pickle a function or its arguments, and return whether they use definitions of `__main__`."""
    pickler = _CallPickler(to)
    definitions = _Reduced(lambda: (dict, (list(pickler.definitions.items()),)))  # complete after `value`
    pickler.dump(_Reduced(lambda: (define, (value, definitions))))
    return bool(pickler.definitions)


class _ExceptionPickler(cloudpickle.CloudPickler):  # type: ignore[misc]
    """Pickles exceptions with their attributes and causes.

    By default, pickle drops the cause and calls the class with `args`. That call fails or changes
    the message if the class has its own constructor.
    """

    def __init__(self, to: BinaryIO, convert: Callable[[Any], Any]) -> None:
        super().__init__(to)
        self._convert = convert

    def reducer_override(self, value: Any) -> Any:
        if not isinstance(value, BaseException):
            return super().reducer_override(value)
        cls, base = type(value), builtin_base(type(value))
        state = {name: getattr(value, name) for name in _CHAIN}
        if cls.__reduce__ is not base.__reduce__ or cls.__reduce_ex__ is not base.__reduce_ex__ or cls in self.dispatch_table:
            # The class defines how to pickle it.
            reduce = self.dispatch_table.get(cls)
            reduced: Any = reduce(value) if reduce else value.__reduce_ex__(self.proto)
            if isinstance(reduced, str) or any(part is not None for part in reduced[3:]):
                return reduced
            create, arguments = reduced[:2]
            own_state = reduced[2] if len(reduced) > 2 else None
            if own_state is None:
                state.update(self._attributes(value))
        else:
            create, arguments, own_state = new_exception, (cls, self._arguments(value)), None
            state.update(self._attributes(value), args=tuple(self._convert(a) for a in value.args))
        return create, arguments, (own_state, state), None, None, set_exception_state

    def _arguments(self, error: Any) -> Tuple[Any, ...]:
        """Return the arguments for the constructor of the built-in base class."""
        if any(cls.__name__ == "BaseExceptionGroup" for cls in builtin_base(type(error)).__mro__):
            return error.message, error.exceptions
        return tuple(self._convert(argument) for argument in error.__reduce__()[1])

    def _attributes(self, error: BaseException) -> Dict[str, Any]:
        attributes = dict(vars(error))
        for cls in type(error).__mro__:
            for name, member in vars(cls).items():
                # AttributeError.obj can be any object, such as a model, and pickle also omits it.
                if isinstance(member, MemberDescriptorType) and not name.startswith("__") and (cls, name) != (AttributeError, "obj"):
                    slot = getattr(error, name, None)
                    if slot is not None or (cls.__module__ != "builtins" and hasattr(error, name)):
                        attributes[name] = slot
        return {name: self._convert(attribute) for name, attribute in attributes.items()}


def dumps_exception(error: BaseException) -> bytes:
    """Pickle an exception. An argument or attribute that cannot be pickled becomes its `repr`."""
    return _round_trip(error, _picklable)


def _picklable(value: Any) -> Any:
    if not isinstance(value, BaseException):
        try:
            _round_trip(value, lambda part: part)
        except Exception:  # from the object's own methods
            return repr(value)[:_MAX_TEXT_CHARS]
    return value


def _round_trip(value: Any, convert: Callable[[Any], Any]) -> bytes:
    """Pickle a value, and verify that the pickle can be loaded."""
    buffer = io.BytesIO()
    _ExceptionPickler(buffer, convert).dump(value)
    pickle.loads(buffer.getvalue())
    return buffer.getvalue()
