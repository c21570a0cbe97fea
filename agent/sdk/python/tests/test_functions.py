"""Tests how a submitted function reaches the worker process, and how its result or exception
returns.
"""

from __future__ import annotations

import base64
import concurrent.futures
import errno
import importlib.util
import io
import itertools
import json
import os
import pickle
import subprocess
import sys
import tempfile
import threading
import unittest
import zlib
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Callable, Dict
from unittest import mock

import llmos
from llmos import _call_file, _callbacks, _exception_file, _functions, _job_result, _raised


def square(x: int) -> Dict[str, int]:
    print("squaring", x)
    if x < 0:
        raise ValueError("x is negative")
    return {"x": x, "square": x * x}


class TwoArgumentError(Exception):
    """An exception that plain pickle cannot load, because its constructor needs two arguments."""

    def __init__(self, what: str, why: str) -> None:
        super().__init__(what)


class SlottedError(OSError):
    __slots__ = ("shard",)

    def __init__(self, shard: int) -> None:
        super().__init__(errno.ENOENT, f"shard {shard} is missing", "data")
        self.shard = shard


class Unpicklable(Exception):
    def __reduce__(self) -> Any:
        raise TypeError("no pickle")


def throw(make: Callable[[], BaseException]) -> None:
    raise make()


def throw_with_cause() -> None:
    try:
        raise TwoArgumentError("inner", "because")
    except TwoArgumentError as cause:
        error = ValueError("outer", os.urandom(1 << 20))
        vars(error).update(step=7, lock=threading.Lock())
        raise error from cause


# POOL_SCRIPT pickles a function that uses a process pool, and writes it to the file "calls".
# The script then calls the function directly and prints the result.
POOL_SCRIPT = """
import concurrent.futures, dataclasses, multiprocessing, sys
from llmos import _call_file

SCALE, offset = 10, 0

@dataclasses.dataclass
class Sample:
    value: int

def initialize(value):
    global offset
    offset = value

def transform(sample):
    return Sample(sample.value * SCALE + offset)

def run(method, function, samples):
    context = multiprocessing.get_context(method)
    with concurrent.futures.ProcessPoolExecutor(1, context, initialize, (5,)) as pool:
        return [sample.value for sample in pool.map(function, samples)]

if __name__ == "__main__":
    arguments = sys.argv[1], transform, [Sample(1), Sample(2)]
    with open("calls", "wb") as to:
        _call_file.write_call_file(to, run, [((), {}), (arguments, {})])
    print(run(*arguments))
"""


@unittest.skipUnless(importlib.util.find_spec("cloudpickle"), "cloudpickle is not installed")
class WorkerTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def call_in_worker(self, function: Callable[..., Any], *args: Any, **env: str) -> "subprocess.CompletedProcess[str]":
        """Write a call file for `function(*args)`, and run the worker on that file as a node would."""
        sent = io.BytesIO()
        self.assertEqual(_call_file.write_call_file(sent, function, [((), {}), (args, {})]), 2)
        return self.run_worker(sent.getvalue(), **env)

    def run_worker(self, packed: bytes, **env: str) -> "subprocess.CompletedProcess[str]":
        inline = base64.b64encode(zlib.compress(packed)).decode()
        return subprocess.run(
            [sys.executable, "-m", "llmos._worker"], cwd=self.directory, text=True, check=False, capture_output=True,
            env={**os.environ, _call_file.INLINE_CALL_VARIABLE: inline, "LLMOS_ARRAY_INDEX": "1", "LLMOS_NODE_NAME": "n1", "LLMOS_EPOCH": "2", **env},
        )  # fmt: skip

    def read_exception(self, done: "subprocess.CompletedProcess[str]", code: int = 1) -> Any:
        self.assertEqual(done.returncode, code, done.stderr)
        self.assertNotIn("@llmos", done.stdout + done.stderr)
        content = (self.directory / "value.pickle").read_bytes()
        self.assertIsNone(_exception_file.decode_exception(content, "f-1_1", 3), "decode_exception() returned the exception of another attempt")
        return _exception_file.decode_exception(content, "f-1_1", 2)

    def test_return_value_is_written_to_output(self) -> None:
        done = self.call_in_worker(square, 7)
        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, "squaring 7\n", ""))
        self.assertEqual(pickle.loads((self.directory / "value.pickle").read_bytes()), {"x": 7, "square": 49})

    def test_exception_includes_remote_traceback(self) -> None:
        done = self.call_in_worker(square, -7)
        error = self.read_exception(done)
        self.assertEqual((type(error), str(error)), (ValueError, "x is negative"))
        self.assertIn("in square\n", done.stderr)
        self.assertIn("in square\n", str(error.__cause__))

    def test_exception_keeps_type_arguments_and_attributes(self) -> None:
        makers: list[Callable[[], BaseException]] = [
            lambda: TwoArgumentError("strange", "because"),
            lambda: SlottedError(3),
            lambda: FileNotFoundError(errno.ENOENT, "missing", "a", None, "b"),
            lambda: json.JSONDecodeError("bad", "{x", 1),
            lambda: UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
            lambda: subprocess.CalledProcessError(returncode=2, cmd="ls", stderr="denied"),
            lambda: llmos.LlmosError("rejected", 4),
            KeyboardInterrupt,
        ]
        if sys.version_info >= (3, 11):
            makers.append(lambda: ExceptionGroup("several", [TwoArgumentError("strange", "because")]))  # noqa: F821

        def describe(e: BaseException) -> Any:
            return type(e), str(e), repr(e.args), vars(e), [getattr(e, name, None) for name in ("shard", "errno", "filename")]

        for make in makers:
            with self.subTest(repr(make())):
                self.assertEqual(describe(self.read_exception(self.call_in_worker(throw, make))), describe(make()))

    def test_exception_keeps_its_cause(self) -> None:
        error = self.read_exception(self.call_in_worker(throw_with_cause))
        self.assertEqual((type(error), len(error.args[1]), error.step), (ValueError, 1 << 20, 7))
        self.assertIn("_thread.lock", error.lock)
        self.assertEqual((type(error.__cause__), error.__cause__.args), (TwoArgumentError, ("inner",)))
        self.assertIs(error.__context__, error.__cause__)
        self.assertIsInstance(error.__cause__.__cause__, _raised.RemoteTraceback)

    def test_system_exit_keeps_the_exit_code(self) -> None:
        error = self.read_exception(self.call_in_worker(sys.exit, 3), code=3)
        self.assertEqual((type(error), error.code), (SystemExit, 3))

    def test_unpicklable_exception_becomes_runtime_error(self) -> None:
        error = self.read_exception(self.call_in_worker(throw, lambda: Unpicklable("strange")))
        self.assertEqual((type(error), str(error)), (RuntimeError, "Unpicklable: strange"))

    def test_process_pools(self) -> None:
        script = self.directory / "script.py"
        for method in ("fork", "spawn", "forkserver"):
            with self.subTest(method):
                script.write_text(POOL_SCRIPT)
                local = subprocess.check_output([sys.executable, str(script), method], cwd=self.directory, text=True)
                script.unlink()  # a node may not have the script
                done = self.run_worker((self.directory / "calls").read_bytes())
                self.assertEqual((done.returncode, done.stderr, local), (0, "", "[15, 25]\n"))
                self.assertEqual(pickle.loads((self.directory / "value.pickle").read_bytes()), [15, 25])

    def test_unpicklable_return_value_raises_llmos_error(self) -> None:
        error = self.read_exception(self.call_in_worker(threading.Lock))
        self.assertIsInstance(error, llmos.LlmosError)
        self.assertRegex(
            str(error), r"^cannot pickle the function's return value: TypeError: cannot pickle '_thread.lock' object\nhint: return a picklable value, ",
        )

    def test_worker_imports_submitters_modules(self) -> None:
        (self.directory / "of_the_notebook.py").write_text("def twice(x):\n    return 2 * x\n")
        with mock.patch.object(sys, "path", [*sys.path, str(self.directory)]):
            import of_the_notebook  # type: ignore[import-not-found]

            self.assertEqual(self.call_in_worker(of_the_notebook.twice, 4).returncode, 0)
        self.assertEqual(pickle.loads((self.directory / "value.pickle").read_bytes()), 8)

    def test_different_python_version_is_rejected(self) -> None:
        # Mock the version only in _call_file, because cloudpickle needs the real Python version.
        with mock.patch.object(_call_file, "sys", SimpleNamespace(version_info=(3, 1, 4), path=sys.path)):
            done = self.call_in_worker(os.getpid)
        local_version = ".".join(str(part) for part in sys.version_info[:3])
        self.assertEqual(
            str(self.read_exception(done)),
            f"the function was submitted from Python 3.1.4, but {sys.executable} on node n1 is Python {local_version}"
            "\nhint: submit from the same Python version that the nodes use",
        )

    def test_worker_reports_missing_cloudpickle(self) -> None:
        (self.directory / "cloudpickle.py").write_text("raise ImportError\n")
        done = self.call_in_worker(os.getpid, PYTHONPATH=f"{self.directory}{os.pathsep}{os.environ.get('PYTHONPATH', '')}")
        self.assertEqual(str(self.read_exception(done)), f"cloudpickle is not installed for {sys.executable} on the node\nhint: run: pip install cloudpickle")

    def test_unpicklable_argument_is_rejected(self) -> None:
        lock = threading.Lock()
        with self.assertRaisesRegex(llmos.LlmosError, "^cannot pickle call 1 of square: TypeError: cannot pickle '_thread.lock' object\nhint: create files"):
            _call_file.write_call_file(io.BytesIO(), square, [((1,), {}), ((lock,), {})])

    def test_map_rejects_infinite_inputs(self) -> None:
        expected_error = "^cannot map square over more than 10000 inputs\nhint: pass a batch of inputs to each call$"
        with mock.patch.object(_functions, "get_client"), self.assertRaisesRegex(llmos.LlmosError, expected_error):
            llmos.map(square, itertools.count())


class FutureTest(unittest.TestCase):
    def future(self, state: str) -> Any:
        self.job = mock.Mock(state=state)
        return _callbacks._JobFuture(self.job)

    def test_cancel_takes_effect_immediately(self) -> None:
        for state in ("pending", "running"):
            future, callback = self.future(state), mock.Mock()
            future.add_done_callback(callback)
            self.assertEqual((future.cancel(), future.cancelled(), future.done(), future.running(), future.cancel()), (True, True, True, False, True))
            self.assertEqual(concurrent.futures.wait([future], 0).done, {future})
            future.copy_outcome(self.job)
            self.assertRaises(concurrent.futures.CancelledError, future.result, 0)
            self.job.stop.assert_called_once_with()
            callback.assert_called_once_with(future)

    def test_finished_job_cannot_be_cancelled(self) -> None:
        future = self.future("succeeded")
        self.assertFalse(future.cancel())
        future.copy_outcome(self.job)
        self.assertEqual((future.cancel(), future.result(0)), (False, self.job.result()))

    def test_job_cancel_reports_the_final_state(self) -> None:
        for final, cancelled in (("cancelled", True), ("succeeded", False)):
            state = mock.PropertyMock(side_effect=["running", "stopping", final])
            with mock.patch.object(llmos.Job, "state", state), mock.patch.object(llmos.Job, "stop") as stop:
                self.assertEqual(llmos.Job("f-1_0").cancel(), cancelled)
            stop.assert_called_once_with()


class SubmitterTest(unittest.TestCase):
    def test_map_without_inputs(self) -> None:
        results = llmos.map(square, [])
        self.assertEqual((len(results), list(results), results[:], results.jobs), (0, [], [], []))

    def test_submitting_requires_cloudpickle(self) -> None:
        with mock.patch.dict(sys.modules, {"cloudpickle": None}), self.assertRaisesRegex(llmos.LlmosError, "hint: run: pip install cloudpickle$"):
            _call_file.write_call_file(io.BytesIO(), square, [])

    def test_option_that_matches_a_parameter_is_rejected(self) -> None:
        def train(name: str, gpus: int) -> None:
            """A function whose parameters have the names of job options."""

        expected_error = r"^gpus is both an llmos job option and a parameter of train; to pass it to the function, use functools.partial\(train, gpus=...\)$"
        with self.assertRaisesRegex(TypeError, expected_error):
            llmos.submit(train, "a", gpus=1)
        self.assertEqual(_functions._check_options(square, gpus=1, cpu=None), {"gpus": 1})

    def test_function_inherits_image_and_mounts_of_task(self) -> None:
        role = {"name": "worker", "image": "team/torch:2", "mounts": [{"source": "/data", "target": "", "read_only": True}, {"source": "a", "target": "/b"}]}
        client: Any = SimpleNamespace(get_json=lambda path: {"job": {"spec": {"queue": "vision", "roles": [{"name": "other"}, role]}}})
        with mock.patch.dict(os.environ, {"LLMOS_JOB_ID": "n-1", "LLMOS_ROLE": "worker"}):
            self.assertEqual(_functions._inherited_job_fields(client), {"queue": "vision", "image": "team/torch:2", "mounts": ["/data:/data:ro", "a:/b"]})

    def test_missing_python_environment_is_explained(self) -> None:
        for reason, log, missing in (
            ('rank 0: exit 127 (command "/opt/venv/bin/python" was not found on node n1)', "", "/opt/venv/bin/python"),
            ("rank 0: exit 1", "/usr/bin/python3: Error while finding module specification for 'llmos._worker' (ModuleNotFoundError: No module named 'llmos')",
             "the Python package llmos in /usr/bin/python3"),
        ):  # fmt: skip
            client: Any = SimpleNamespace(request=lambda method, path, log=log: log.encode())
            error = _job_result._failure_exception(client, {"id": "f-1_0", "state": "JOB_STATE_FAILED", "reason": reason, "exit_code": 1})
            hint = "hint: make the Python environment from which you submit available on the nodes, at the same path"
            self.assertEqual(str(error), f"job f-1_0 failed: {missing} was not found on the job's node\n{hint}")


if __name__ == "__main__":
    unittest.main()
