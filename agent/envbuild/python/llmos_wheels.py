"""Lets an environment build reuse a wheel instead of compiling the package again.

Every Python process of a build imports this module. The module records only the environment
variables and the programs that the process uses, unless an installer has started it or an ancestor
to build a wheel. wheel_server.go has the other side of the protocol.
"""

from __future__ import annotations

import os
import sys

from llmos_lookups import Recorder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

# The files to which a process appends its lookups, one for each enclosing build of a wheel.
LOOKUPS_VARIABLE = "LLMOS_WHEEL_LOOKUPS"


class WheelBuild:
    """The connection to the build. The build observes file accesses while the connection is open."""

    def __init__(self) -> None:
        import socket

        # The path of a socket is limited to 107 bytes.
        directory = os.open(os.path.dirname(__file__), os.O_RDONLY)
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect("/proc/self/fd/%d/socket" % directory)
            self.stream = connection.makefile("rw", encoding="utf-8")
        os.close(directory)
        self.stream.readline()
        self.source = os.getcwd()
        self.variables = dict(os.environ)
        self.lookups = os.path.join(os.path.dirname(__file__), "lookups-%d" % os.getpid())
        with open(self.lookups, "wb"):
            os.environ[LOOKUPS_VARIABLE] = os.environ.get(LOOKUPS_VARIABLE, "") + self.lookups + "\n"

    def call(self, **request: object) -> str:
        import json

        self.stream.write(json.dumps(request) + "\n")
        self.stream.flush()
        return self.stream.readline().strip()

    def restore(self, directory: str, settings: object) -> str:
        """Copies a matching wheel into directory and returns its name, or returns ""."""
        import sysconfig

        installer = read_command(os.getppid())
        return self.call(
            source=self.source,
            directory=os.path.abspath(directory),
            settings=repr(settings),
            variables=self.variables,
            python=repr([sys.version_info[:2], sysconfig.get_config_var("SOABI")]),
            path=[os.path.abspath(entry) for entry in sys.path],
            no_cache="--no-cache" in installer or "--no-cache-dir" in installer,
        )

    def store(self, wheel: str) -> None:
        files = [getattr(module, "__dict__", {}).get("__file__") for module in list(sys.modules.values())]
        modules = [file for file in files if isinstance(file, str)]
        with open(self.lookups, "rb") as lookups:
            names = os.fsdecode(lookups.read()).splitlines()
        self.call(wheel=wheel, lookups=names, modules=modules)


def read_command(pid: int) -> list[str]:
    try:
        with open("/proc/%d/cmdline" % pid, "rb") as file:
            return os.fsdecode(file.read()).split("\0")[:-1]
    except OSError:
        return []


def read_backend_name() -> str:
    import re

    match = None
    if os.path.exists("pyproject.toml"):
        with open("pyproject.toml", encoding="utf-8", errors="replace") as file:
            match = re.search(r"""(?m)^\s*build-backend\s*=\s*["']([\w.:]+)""", file.read())
    return match.group(1) if match else "setuptools.build_meta:__legacy__"


def after_import(module: str, action: Callable[[], None]) -> None:
    """Calls action after the installer has imported module, with a statement or with importlib."""
    import builtins
    import importlib

    originals = (builtins.__import__, importlib.import_module)
    depth = 0
    done = False

    def observe(original: Callable[..., Any]) -> Any:
        def load(*args: Any, **kwargs: Any) -> Any:
            nonlocal depth, done
            depth += 1
            try:
                result = original(*args, **kwargs)
            finally:
                depth -= 1
            if depth == 0 and not done and module in sys.modules:
                done = True
                builtins.__import__, importlib.import_module = originals
                action()
            return result

        return load

    builtins.__import__ = observe(originals[0])
    importlib.import_module = observe(originals[1])


def wrap_backend(build: WheelBuild) -> None:
    """Wraps the hook build_wheel of PEP 517."""
    module, _, attributes = read_backend_name().partition(":")

    def wrap() -> None:
        backend: Any = sys.modules[module]
        for name in filter(None, attributes.split(".")):
            backend = getattr(backend, name, None)
        original = getattr(backend, "build_wheel", None)
        if original is None:
            return

        def build_wheel(wheel_directory: str, config_settings: Any = None, metadata_directory: Any = None) -> str:
            backend.build_wheel = original
            wheel = build.restore(wheel_directory, sorted((config_settings or {}).items()))
            if not wheel:
                wheel = original(wheel_directory, config_settings, metadata_directory)
                build.store(wheel)
            return wheel

        backend.build_wheel = build_wheel

    after_import(module, wrap)


def wrap_setup_script(build: WheelBuild, arguments: list[str]) -> None:
    """Wraps "setup.py bdist_wheel -d DIRECTORY", which pip before 25.3 runs without pyproject.toml."""
    import atexit

    directory = arguments.pop(arguments.index("-d") + 1)
    if build.restore(directory, arguments):
        os._exit(0)

    def store() -> None:
        wheels = os.listdir(directory)
        if len(wheels) == 1:
            build.store(wheels[0])

    atexit.register(store)


def intercept_wheel_build(command: list[str]) -> None:
    arguments = command[command.index("-c") + 1 :] if "-c" in command else []
    script = arguments.pop(0) if arguments else ""
    # pip's hook prepare_metadata_for_build_wheel builds the wheel if the backend lacks that hook.
    is_pip_hook = len(command) > 3 and command[-3].endswith("in_process.py") and command[-2].endswith("build_wheel")
    is_uv_hook = "backend.build_wheel(" in script
    is_setup_script = "pip-setuptools-caller" in script and "bdist_wheel" in arguments and "-d" in arguments
    if not (is_pip_hook or is_uv_hook or is_setup_script):
        return
    try:
        build = WheelBuild()
    except OSError:
        return  # the installer compiles the package
    if is_setup_script:
        wrap_setup_script(build, arguments)
    else:
        wrap_backend(build)


def main() -> None:
    command = read_command(os.getpid())
    intercept_wheel_build(command)
    wheel_files = os.environ.get(LOOKUPS_VARIABLE, "").splitlines()
    recorder = Recorder([os.path.join(os.path.dirname(__file__), "lookups"), *wheel_files])
    if wheel_files:
        recorder.observe_packages_and_files()
    # The key of an environment already has pip's settings.
    if not any(os.path.basename(word) in ("pip", "pip3", "__pip-runner__.py") for word in command[:4]):
        recorder.observe_variables()
        if not wheel_files:
            recorder.observe_programs()


main()
