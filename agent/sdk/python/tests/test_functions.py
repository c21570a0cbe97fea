"""What travels to a node and back when a function is submitted, with the worker as a process of its own."""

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
from llmos import _functions, _outcome, _packing, _raised, _watching


def square(x: int) -> Dict[str, int]:
    print("squaring", x)
    if x < 0:
        raise ValueError("x is negative")
    return {"x": x, "square": x * x}


class Odd(Exception):
    """One that pickle can write and not read."""

    def __init__(self, what: str, why: str) -> None:
        super().__init__(what)


class Slotted(OSError):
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
        raise Odd("inner", "because")
    except Odd as cause:
        error = ValueError("outer", os.urandom(1 << 20))
        vars(error).update(step=7, lock=threading.Lock())
        raise error from cause


# POOL_SCRIPT packs a function that uses a process pool, and prints the function's local result.
POOL_SCRIPT = """
import concurrent.futures, dataclasses, multiprocessing, sys
from llmos import _packing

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
        _packing.pack(to, run, [((), {}), (arguments, {})])
    print(run(*arguments))
"""


@unittest.skipUnless(importlib.util.find_spec("cloudpickle"), "cloudpickle is not installed")
class There(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def work(self, function: Callable[..., Any], *args: Any, **env: str) -> "subprocess.CompletedProcess[str]":
        """Does what a node does."""
        sent = io.BytesIO()
        self.assertEqual(_packing.pack(sent, function, [((), {}), (args, {})]), 2)
        return self.run_worker(sent.getvalue(), **env)

    def run_worker(self, packed: bytes, **env: str) -> "subprocess.CompletedProcess[str]":
        short = base64.b64encode(zlib.compress(packed)).decode()
        return subprocess.run(
            [sys.executable, "-m", "llmos._worker"], cwd=self.folder, text=True, check=False, capture_output=True,
            env={**os.environ, _packing.SHORT: short, "LLMOS_ARRAY_INDEX": "1", "LLMOS_NODE_NAME": "n1", "LLMOS_EPOCH": "2", **env},
        )  # fmt: skip

    def raised(self, done: "subprocess.CompletedProcess[str]", code: int = 1) -> Any:
        self.assertEqual(done.returncode, code, done.stderr)
        self.assertNotIn("@llmos", done.stdout + done.stderr)
        content = (self.folder / "value.pickle").read_bytes()
        self.assertIsNone(_raised.decode(content, "f-1_1", 3), "another attempt must not get this exception")
        return _raised.decode(content, "f-1_1", 2)

    def test_a_value(self) -> None:
        done = self.work(square, 7)
        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, "squaring 7\n", ""))
        self.assertEqual(pickle.loads((self.folder / "value.pickle").read_bytes()), {"x": 7, "square": 49})

    def test_an_exception(self) -> None:
        done = self.work(square, -7)
        error = self.raised(done)
        self.assertEqual((type(error), str(error)), (ValueError, "x is negative"))
        self.assertIn("in square\n", done.stderr)
        self.assertIn("in square\n", str(error.__cause__))

    def test_exception_keeps_type_arguments_and_attributes(self) -> None:
        makers: list[Callable[[], BaseException]] = [
            lambda: Odd("strange", "because"),
            lambda: Slotted(3),
            lambda: FileNotFoundError(errno.ENOENT, "missing", "a", None, "b"),
            lambda: json.JSONDecodeError("bad", "{x", 1),
            lambda: UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
            lambda: subprocess.CalledProcessError(returncode=2, cmd="ls", stderr="denied"),
            lambda: llmos.LlmosError("rejected", 4),
            KeyboardInterrupt,
        ]
        if sys.version_info >= (3, 11):
            makers.append(lambda: ExceptionGroup("several", [Odd("strange", "because")]))  # noqa: F821

        def describe(e: BaseException) -> Any:
            return type(e), str(e), repr(e.args), vars(e), [getattr(e, name, None) for name in ("shard", "errno", "filename")]

        for make in makers:
            with self.subTest(repr(make())):
                self.assertEqual(describe(self.raised(self.work(throw, make))), describe(make()))

    def test_exception_keeps_its_cause(self) -> None:
        error = self.raised(self.work(throw_with_cause))
        self.assertEqual((type(error), len(error.args[1]), error.step), (ValueError, 1 << 20, 7))
        self.assertIn("_thread.lock", error.lock)
        self.assertEqual((type(error.__cause__), error.__cause__.args), (Odd, ("inner",)))
        self.assertIs(error.__context__, error.__cause__)
        self.assertIsInstance(error.__cause__.__cause__, _raised.RemoteTraceback)

    def test_system_exit_keeps_the_exit_code(self) -> None:
        error = self.raised(self.work(sys.exit, 3), code=3)
        self.assertEqual((type(error), error.code), (SystemExit, 3))

    def test_unpicklable_exception_becomes_runtime_error(self) -> None:
        error = self.raised(self.work(throw, lambda: Unpicklable("strange")))
        self.assertEqual((type(error), str(error)), (RuntimeError, "Unpicklable: strange"))

    def test_process_pools(self) -> None:
        script = self.folder / "script.py"
        for method in ("fork", "spawn", "forkserver"):
            with self.subTest(method):
                script.write_text(POOL_SCRIPT)
                local = subprocess.check_output([sys.executable, str(script), method], cwd=self.folder, text=True)
                script.unlink()  # a node may not have the script
                done = self.run_worker((self.folder / "calls").read_bytes())
                self.assertEqual((done.returncode, done.stderr, local), (0, "", "[15, 25]\n"))
                self.assertEqual(pickle.loads((self.folder / "value.pickle").read_bytes()), [15, 25])

    def test_a_value_that_cannot_be_sent(self) -> None:
        error = self.raised(self.work(threading.Lock))
        self.assertIsInstance(error, llmos.LlmosError)
        self.assertRegex(
            str(error), r"^cannot pickle the function's return value: TypeError: cannot pickle '_thread.lock' object\nhint: return a picklable value, ",
        )

    def test_modules_of_the_caller(self) -> None:
        (self.folder / "of_the_notebook.py").write_text("def twice(x):\n    return 2 * x\n")
        with mock.patch.object(sys, "path", [*sys.path, str(self.folder)]):
            import of_the_notebook  # type: ignore[import-not-found]

            self.assertEqual(self.work(of_the_notebook.twice, 4).returncode, 0)
        self.assertEqual(pickle.loads((self.folder / "value.pickle").read_bytes()), 8)

    def test_another_python(self) -> None:
        with mock.patch.object(_packing, "sys", SimpleNamespace(version_info=(3, 1, 4), path=sys.path)):  # cloudpickle knows the true one
            done = self.work(os.getpid)
        own = ".".join(str(part) for part in sys.version_info[:3])
        self.assertEqual(
            str(self.raised(done)),
            f"the function was submitted from Python 3.1.4, but {sys.executable} on node n1 is Python {own}"
            "\nhint: submit from the same Python version that the nodes use",
        )

    def test_a_node_without_cloudpickle(self) -> None:
        (self.folder / "cloudpickle.py").write_text("raise ImportError\n")
        done = self.work(os.getpid, PYTHONPATH=f"{self.folder}{os.pathsep}{os.environ.get('PYTHONPATH', '')}")
        self.assertEqual(str(self.raised(done)), f"cloudpickle is not installed for {sys.executable} on the node\nhint: run: pip install cloudpickle")

    def test_what_cannot_go(self) -> None:
        lock = threading.Lock()
        with self.assertRaisesRegex(llmos.LlmosError, "^cannot pickle call 1 of square: TypeError: cannot pickle '_thread.lock' object\nhint: create files"):
            _packing.pack(io.BytesIO(), square, [((1,), {}), ((lock,), {})])


    def test_inputs_without_an_end(self) -> None:
        refusal = "^cannot map square over more than 10000 inputs\nhint: pass a batch of inputs to each call$"
        with mock.patch.object(_functions, "found"), self.assertRaisesRegex(llmos.LlmosError, refusal):
            llmos.map(square, itertools.count())


class Futures(unittest.TestCase):
    def future(self, state: str) -> Any:
        self.job = mock.Mock(state=state)
        return _watching._JobFuture(self.job)

    def test_cancel_takes_effect_immediately(self) -> None:
        for state in ("pending", "running"):
            future, callback = self.future(state), mock.Mock()
            future.add_done_callback(callback)
            self.assertEqual((future.cancel(), future.cancelled(), future.done(), future.running(), future.cancel()), (True, True, True, False, True))
            self.assertEqual(concurrent.futures.wait([future], 0).done, {future})
            future.settle(self.job)
            self.assertRaises(concurrent.futures.CancelledError, future.result, 0)
            self.job.stop.assert_called_once_with()
            callback.assert_called_once_with(future)

    def test_finished_job_cannot_be_cancelled(self) -> None:
        future = self.future("succeeded")
        self.assertFalse(future.cancel())
        future.settle(self.job)
        self.assertEqual((future.cancel(), future.result(0)), (False, self.job.result()))

    def test_job_cancel_reports_the_final_state(self) -> None:
        for final, cancelled in (("cancelled", True), ("succeeded", False)):
            state = mock.PropertyMock(side_effect=["running", "stopping", final])
            with mock.patch.object(llmos.Job, "state", state), mock.patch.object(llmos.Job, "stop") as stop:
                self.assertEqual(llmos.Job("f-1_0").cancel(), cancelled)
            stop.assert_called_once_with()


class Here(unittest.TestCase):
    def test_map_without_inputs(self) -> None:
        results = llmos.map(square, [])
        self.assertEqual((len(results), list(results), results[:], results.jobs), (0, [], [], []))

    def test_without_cloudpickle(self) -> None:
        with mock.patch.dict(sys.modules, {"cloudpickle": None}), self.assertRaisesRegex(llmos.LlmosError, "hint: run: pip install cloudpickle$"):
            _packing.pack(io.BytesIO(), square, [])

    def test_words_of_both(self) -> None:
        def train(name: str, gpus: int) -> None:
            """Takes a word that says where it runs."""

        refusal = r"^gpus is both an llmos job option and a parameter of train; to pass it to the function, use functools.partial\(train, gpus=...\)$"
        with self.assertRaisesRegex(TypeError, refusal):
            llmos.submit(train, "a", gpus=1)
        self.assertEqual(_functions._options(square, gpus=1, cpu=None), {"gpus": 1})

    def test_from_a_container(self) -> None:
        role = {"name": "worker", "image": "team/torch:2", "mounts": [{"source": "/data", "target": "", "read_only": True}, {"source": "a", "target": "/b"}]}
        servers: Any = SimpleNamespace(json=lambda path: {"job": {"spec": {"queue": "vision", "roles": [{"name": "other"}, role]}}})
        with mock.patch.dict(os.environ, {"LLMOS_JOB_ID": "n-1", "LLMOS_ROLE": "worker"}):
            self.assertEqual(_functions._own(servers), {"queue": "vision", "image": "team/torch:2", "mounts": ["/data:/data:ro", "a:/b"]})

    def test_a_node_without_the_environment(self) -> None:
        for reason, log, missing in (
            ('rank 0: exit 127 (command "/opt/venv/bin/python" was not found on node n1)', "", "/opt/venv/bin/python"),
            ("rank 0: exit 1", "/usr/bin/python3: Error while finding module specification for 'llmos._worker' (ModuleNotFoundError: No module named 'llmos')",
             "the Python package llmos in /usr/bin/python3"),
        ):  # fmt: skip
            servers: Any = SimpleNamespace(ask=lambda method, path, log=log: log.encode())
            error = _outcome._failure(servers, {"id": "f-1_0", "state": "JOB_STATE_FAILED", "reason": reason, "exit_code": 1})
            hint = "hint: make the Python environment from which you submit available on the nodes, at the same path"
            self.assertEqual(str(error), f"job f-1_0 failed: {missing} was not found on the job's node\n{hint}")

    def test_log_line_of_an_earlier_sdk(self) -> None:
        line = "@llmos raised " + base64.b64encode(zlib.compress(pickle.dumps((KeyError("k"), "Traceback")))).decode()
        self.assertEqual([_raised.is_raised(text) for text in (line, "[7] " + line, "@llmos step=1", "[7] raised", "")], [True, True, False, False, False])
        self.assertEqual(str(_raised.decode_log(line, "f-1_0")), "'k'")


if __name__ == "__main__":
    unittest.main()
