"""Tests the task's identity, progress reports and the handling of SIGTERM."""

from __future__ import annotations

import contextlib
import io
import os
import signal
import subprocess
import sys
import tempfile
import unittest
from typing import Dict
from unittest import mock

import llmos
from llmos import _task

SRC = os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "src")


def task_environment(env: Dict[str, str]) -> "contextlib.AbstractContextManager[object]":
    """Return a context manager that sets a task's environment variables and resets the SDK's state."""
    stack = contextlib.ExitStack()
    stack.enter_context(mock.patch.dict(os.environ, env, clear=True))
    stack.enter_context(mock.patch.object(_task, "_state", _task._State()))
    return stack


class TaskIdentityTest(unittest.TestCase):
    def test_task_is_read_from_environment(self) -> None:
        with task_environment({"RANK": "3", "WORLD_SIZE": "4", "LOCAL_RANK": "1", "LOCAL_WORLD_SIZE": "2", "LLMOS_EPOCH": "2", "LLMOS_JOB_ID": "t-1",
                               "MASTER_ADDR": "10.0.0.1", "MASTER_PORT": "20000", "LLMOS_JOB_DIR": "/shared/t-1"}):  # fmt: skip
            t = llmos.task()
            self.assertEqual((llmos.rank(), llmos.world_size(), llmos.local_rank(), llmos.local_world_size(), llmos.epoch()), (3, 4, 1, 2, 2))
            self.assertEqual((t.master_addr, t.master_port, str(llmos.job_dir()), t.inside), ("10.0.0.1", 20000, "/shared/t-1", True))

    def test_node_index_counts_all_ranks_on_the_node(self) -> None:
        """Check the second of two tasks on a node, with and without a launcher that starts two
        processes.
        """
        tasks = {"LLMOS_LOCAL_RANK": "1", "LLMOS_LOCAL_WORLD_SIZE": "2"}
        with task_environment({**tasks, "LOCAL_RANK": "1", "LOCAL_WORLD_SIZE": "2"}):
            self.assertEqual((llmos.local_rank(), llmos.task().node_index, llmos.task().node_ranks), (1, 3, 4))
        with task_environment(tasks):
            self.assertEqual((llmos.local_rank(), llmos.task().node_index, llmos.task().node_ranks), (0, 1, 2))

    def test_script_outside_llmos_has_one_rank(self) -> None:
        with task_environment({}):
            t = llmos.task()
            self.assertEqual((t.rank, t.world_size, t.epoch, t.job_dir, t.inside), (0, 1, 0, None, False))

    def test_mpirun_sets_rank_outside_llmos(self) -> None:
        with task_environment({"OMPI_COMM_WORLD_RANK": "1", "OMPI_COMM_WORLD_SIZE": "2"}):
            self.assertEqual((llmos.rank(), llmos.world_size()), (1, 2))

    def test_mpirun_sets_rank_within_one_task(self) -> None:
        with task_environment({"OMPI_COMM_WORLD_RANK": "1", "OMPI_COMM_WORLD_SIZE": "2", "RANK": "0", "WORLD_SIZE": "1"}):
            self.assertEqual((llmos.rank(), llmos.world_size()), (1, 2))

    def test_invalid_rank_is_rejected(self) -> None:
        with task_environment({"RANK": "x"}), self.assertRaisesRegex(ValueError, "RANK is 'x', but must be an integer"):
            llmos.task()
        with task_environment({"RANK": "4", "WORLD_SIZE": "4"}), self.assertRaisesRegex(ValueError, "invalid RANK 4 for WORLD_SIZE 4"):
            llmos.task()


class StopSignalTest(unittest.TestCase):
    def test_sigterm_sets_should_stop(self) -> None:
        with task_environment({}):
            before = signal.getsignal(signal.SIGTERM)
            try:
                llmos.init()
                self.assertFalse(llmos.should_stop())
                llmos.init()
                signal.signal(signal.SIGTERM, signal.SIG_IGN)  # simulate a framework that replaces the handler
                _task.restore_sigterm_handler()
                os.kill(os.getpid(), signal.SIGTERM)
                self.assertTrue(llmos.should_stop())
            finally:
                signal.signal(signal.SIGTERM, before)

    def test_previous_sigterm_handler_is_called(self) -> None:
        with task_environment({}):
            called = []
            before = signal.signal(signal.SIGTERM, lambda n, f: called.append(n))
            try:
                llmos.init()
                os.kill(os.getpid(), signal.SIGTERM)
                self.assertEqual((called, llmos.should_stop()), ([signal.SIGTERM], True))
            finally:
                signal.signal(signal.SIGTERM, before)


class ReportTest(unittest.TestCase):
    def report_output(self, **metrics: float) -> str:
        out = io.StringIO()
        with contextlib.redirect_stdout(out):
            llmos.report(**metrics)  # type: ignore[arg-type]
        return out.getvalue()

    def test_report_prints_progress_line(self) -> None:
        class Scalar:
            def __float__(self) -> float:
                return 0.25

        self.assertEqual(self.report_output(step=120, steps=400, loss=1.83), "@llmos step=120 steps=400 loss=1.83\n")
        self.assertEqual(self.report_output(step=1, loss=Scalar(), lr=3e-4), "@llmos step=1 loss=0.25 lr=0.0003\n")  # type: ignore[arg-type]
        self.assertEqual(self.report_output(step=1, loss=float("nan"), a=float("inf")), "@llmos step=1 loss=nan a=inf\n")

    def test_report_accepts_the_names_that_the_agent_accepts(self) -> None:
        for name in ("val/loss", "recall@10", "1st", "mAP(0.5:0.95)", "\u00e9" * 32):
            self.assertEqual(self.report_output(step=1, **{name: 0.2}), f"@llmos step=1 {name}=0.2\n")
        for name in ("", "a=b", "a\n", "a\u00a0b", "\u00e9" * 33):
            with self.assertRaisesRegex(ValueError, "invalid metric name"):
                self.report_output(step=1, **{name: 0.2})

    def test_keras_callback_reports_a_name_with_a_slash(self) -> None:
        probe = """
import sys
from unittest import mock
sys.modules["tensorflow"] = tf = mock.Mock()
tf.keras.callbacks.Callback = object
import llmos.tensorflow
llmos.tensorflow.should_stop = lambda: False
llmos.tensorflow.Reporter().on_train_batch_end(0, {"val/loss": 0.2})
"""
        out = subprocess.run([sys.executable, "-c", probe], env={"PYTHONPATH": SRC}, stdout=subprocess.PIPE, text=True, check=True)
        self.assertEqual(out.stdout, "@llmos step=1 val/loss=0.2\n")

    def test_invalid_report_is_rejected(self) -> None:
        with self.assertRaises(ValueError):
            llmos.report(step=-1)
        with self.assertRaisesRegex(ValueError, "invalid metric name 'a b'"):
            llmos.report(step=1, **{"a b": 1.0})  # type: ignore[arg-type]
        with self.assertRaisesRegex(ValueError, "cannot report 33 metrics"):
            llmos.report(step=1, **{f"v{i}": 1.0 for i in range(33)})  # type: ignore[arg-type]

    def test_import_loads_no_framework(self) -> None:
        probe = "import sys, llmos; print(sorted(set(sys.modules) & {'torch', 'tensorflow', 'jax', 'numpy'}))"
        out = subprocess.run([sys.executable, "-c", probe], env={"PYTHONPATH": SRC}, stdout=subprocess.PIPE, text=True, check=True)
        self.assertEqual(out.stdout, "[]\n")

    def test_submodules_are_imported_on_first_use(self) -> None:
        # Create a mock torch package, to check that llmos.torch imports it instead of itself.
        with tempfile.TemporaryDirectory() as directory:
            os.mkdir(os.path.join(directory, "torch"))
            for file in ("__init__.py", "distributed.py"):
                with open(os.path.join(directory, "torch", file), "w") as f:
                    f.write("whose = 'theirs'\n")
            probe = """
import llmos
print(llmos.torch.torch.whose, callable(llmos.torch.ddp_hook(compress="auto")), callable(llmos.collective.all_reduce))
try:
    llmos.pytorch
except AttributeError as error:
    print(error)
"""
            out = subprocess.run([sys.executable, "-c", probe], env={"PYTHONPATH": f"{SRC}:{directory}"}, stdout=subprocess.PIPE, text=True, check=True)
        self.assertEqual(out.stdout, "theirs True True\nmodule 'llmos' has no attribute 'pytorch'\n")


if __name__ == "__main__":
    unittest.main()
