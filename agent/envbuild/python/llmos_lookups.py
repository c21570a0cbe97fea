"""Records what a Python process of a build looks up: packages, variables, files and programs.

Each lookup is a line in a file. wheel_lookups.go describes the kinds of lookups.
"""

from __future__ import annotations

import _thread
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any, Callable, Iterator

# These modules list directories to answer the lookups that Recorder observes as a finder.
FINDER_MODULES = ("importlib._bootstrap_external", "_frozen_importlib_external", "importlib.metadata", "importlib_metadata")
# These modules test for a path on behalf of their caller.
PATH_MODULES = ("genericpath", "posixpath", "pathlib", "os", __name__)


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def find_caller(module_suffix: str | tuple[str, ...], function: str) -> FrameType | None:
    frame: FrameType | None = sys._getframe()
    while frame and not (frame.f_code.co_name == function and module_of(frame).endswith(module_suffix)):
        frame = frame.f_back
    return frame


def observe(owner: Any, method: str, observer: Callable[..., None]) -> None:
    """Makes a method pass its arguments to observer first."""
    original = getattr(owner, method)

    def call(self: object, *args: Any, **kwargs: Any) -> Any:
        observer(*args, **kwargs)
        return original(self, *args, **kwargs)

    setattr(owner, method, call)


class EnvironCopy(dict):  # type: ignore[type-arg]
    """The result of os.environ.copy(). The methods of dict itself cannot be observed."""


class Probe:
    """Wraps a function such as os.stat. Like a builtin, a Probe in a class does not become a method."""

    def __init__(self, function: Any, observer: Callable[[Any], None]) -> None:
        self.function = function
        self.observer = observer
        self.__name__ = function.__name__
        for group in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks, os.supports_effective_ids):
            if function in group:
                group.add(self)

    def __call__(self, path: Any, *args: Any, **kwargs: Any) -> Any:
        try:
            self.observer(path)
        except (TypeError, ValueError, OSError):
            pass  # path is a file descriptor, or the function reports the error
        return self.function(path, *args, **kwargs)


class Recorder:
    """Appends lookups to files. As the first finder of the import system, it finds nothing."""

    def __init__(self, files: list[str]) -> None:
        self.files = files
        self.lookups: set[str] = set()
        self.uncopied: dict[int, list[object]] = {}  # by thread; see on_environ_iteration
        self.observes_working_set = False

    def record(self, lookup: str) -> None:
        if lookup in self.lookups:
            return
        self.lookups.add(lookup)
        for name in self.files:
            try:
                with open(name, "ab") as file:
                    file.write(os.fsencode(lookup.replace("\n", " ")) + b"\n")
            except OSError:
                pass  # the process has outlived the build

    def observe_variables(self) -> None:
        environ: Any = type(os.environ)
        iterate = environ.__iter__

        def iterate_names(variables: object) -> Iterator[object]:
            names = list(iterate(variables))
            self.on_environ_iteration(names)
            return iter(names)

        environ.__iter__ = iterate_names
        environ.copy = lambda variables: EnvironCopy(variables)
        observe(environ, "__getitem__", self.on_environ_read)
        for method in ("__getitem__", "__contains__", "get", "pop", "setdefault"):
            observe(EnvironCopy, method, self.on_variable)

    def on_environ_iteration(self, names: list[object]) -> None:
        """Expects a copy, which reads all variables in order without using the values."""
        # setuptools copies the environment in every build, for its paths and for the compiler.
        if not find_caller("distutils.util", "subst_vars") and not find_caller("distutils.spawn", "spawn"):
            self.record("environ:")
        self.uncopied[_thread.get_ident()] = names[::-1]

    def on_environ_read(self, name: object) -> None:
        uncopied = self.uncopied.get(_thread.get_ident())
        if uncopied and uncopied[-1] is name:
            uncopied.pop()
        else:
            self.on_variable(name)

    def on_variable(self, name: object, default: object = None) -> None:
        if isinstance(name, (str, bytes)):
            self.record("variable:" + os.fsdecode(name))

    def observe_packages_and_files(self) -> None:
        sys.meta_path.insert(0, self)
        if hasattr(sys, "addaudithook"):
            sys.addaudithook(self.on_audit_event)
        else:
            self.record("unknown:")
        for name in ("stat", "lstat", "access"):  # these functions raise no audit event
            setattr(os, name, Probe(getattr(os, name), self.on_probe))

    def observe_programs(self) -> None:
        def on_event(event: str, args: tuple[Any, ...]) -> None:
            if event in ("subprocess.Popen", "os.exec", "os.posix_spawn", "os.system"):
                self.on_audit_event(event, args)

        if hasattr(sys, "addaudithook"):
            sys.addaudithook(on_event)

    def on_probe(self, path: Any) -> None:
        caller = sys._getframe()
        while caller.f_back and module_of(caller).partition(".")[0] in PATH_MODULES:
            caller = caller.f_back
        module = module_of(caller)
        if module not in ("site", "pkg_resources") and not module.endswith(FINDER_MODULES):
            self.record("probe:" + os.path.abspath(os.fsdecode(path)))

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        self.record("module:" + name)

    def find_distributions(self, context: object = None) -> list[object]:
        name = getattr(context, "name", None)
        caller = find_caller(FINDER_MODULES, "entry_points")
        if name:
            self.record("distribution:" + name)
        elif caller:
            self.on_entry_points(caller.f_locals.get("params", {}).get("group"))
        else:
            self.record("packages:")
        return []

    def on_entry_points(self, group: str | None, name: object = None) -> None:
        self.record("entry-points:" + (group or ""))

    def on_audit_event(self, event: str, args: tuple[Any, ...]) -> None:
        try:
            if event == "open":
                self.on_open(args[0], args[2])
            elif event in ("os.listdir", "os.scandir"):
                self.on_listing(args[0] or ".", sys._getframe(1))
            elif event in ("subprocess.Popen", "os.exec", "os.posix_spawn"):
                self.on_command(args[0], args[1])
            elif event == "os.system":
                self.on_command("/bin/sh", args)
        except Exception:  # an exception would abort the observed operation
            self.record("unknown:")

    def on_open(self, file: Any, flags: int) -> None:
        if isinstance(file, int) or flags & (os.O_WRONLY | os.O_RDWR):
            return
        name = os.fsdecode(file)
        if os.path.isabs(name) and not name.endswith((".py", ".pyc")):
            self.record("file:" + name)

    def on_command(self, program: Any, arguments: Any) -> None:
        self.record("program:" + os.fsdecode(program))
        self.record("command:" + " ".join(map(os.fsdecode, arguments)))

    def on_listing(self, directory: Any, caller: FrameType) -> None:
        module = module_of(caller)
        if isinstance(directory, int) or module == "site" or module.endswith(FINDER_MODULES):
            return
        if module == "pkg_resources":
            self.observe_working_set(caller.f_globals["WorkingSet"])
        else:
            self.record("directory:" + os.path.abspath(os.fsdecode(directory)))

    def observe_working_set(self, working_set: type) -> None:
        """Observes the queries to pkg_resources, which lists all packages when it is imported."""
        if self.observes_working_set:
            return
        self.observes_working_set = True

        def read_attribute(name: str) -> None:
            if name in ("by_key", "entry_keys"):
                read_all(depth=3)

        def read_all(depth: int = 2) -> None:
            # setuptools.dist looks only for the package that it builds.
            if module_of(sys._getframe(depth)) not in ("pkg_resources", "setuptools.dist"):
                self.record("packages:")

        observe(working_set, "__getattribute__", read_attribute)
        observe(working_set, "__iter__", read_all)
        observe(working_set, "iter_entry_points", self.on_entry_points)
        observe(working_set, "find", lambda req: self.record("distribution:" + req.key))
