"""Tests the arguments that the SDK passes to the CLI, and how the SDK parses the CLI's output."""

from __future__ import annotations

import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import llmos

# A mock of the llmos CLI that logs its arguments and prints fixed responses.
MOCK_CLI = """#!/bin/sh
echo "$@" >> {log}
case "$1" in
run)  [ "$2 $3" = "-o json" ] && [ "$4" != bad.yaml ] && echo '{{"job_id": "train-1", "index": "7"}}' && exit 0
      echo "bad.yaml:3: count: invalid task count 0: must be at least 1" >&2; exit 2;;
wait) echo '{{"job": {{"id": "train-1", "state": "JOB_STATE_FAILED", "exit_code": 3, "reason": "rank 1: exit 3", "epoch": "2"}}}}'
      exit 3;;
logs) printf '[0] hello\\377\\n'; echo "[1] sorry" >&2;;
why)  echo '{{"state": "JOB_STATE_FAILED", "reason": "it waits for 2 GPUs", "failed_indices": "1-3,8,10-16:2"}}';;
stop) echo "llmos: there is no job train-1" >&2; exit 3;;
esac
"""


class ClientTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        program, self.log = Path(directory.name) / "llmos", Path(directory.name) / "log"
        program.write_text(MOCK_CLI.format(log=self.log))
        program.chmod(0o755)
        # The client directory has no credentials, so the SDK falls back to the CLI.
        patch = mock.patch.dict(os.environ, {"LLMOS_PROGRAM": str(program), "LLMOS_CLIENT_DIR": directory.name})
        patch.start()
        self.addCleanup(patch.stop)

    def last_cli_arguments(self) -> str:
        return self.log.read_text().splitlines()[-1]

    def test_run_submits_job_file(self) -> None:
        self.assertEqual(llmos.run("train.yaml", name="t", retries=2).id, "train-1")
        self.assertEqual(self.last_cli_arguments(), "run -o json --name t --retries 2 train.yaml")

    def test_run_submits_command(self) -> None:
        llmos.run(["python", "train.py", "--lr", "1"], tasks="2..4", gpus=1, framework="pytorch", env={"A": "1"}, options=["--priority", "high"])
        self.assertEqual(
            self.last_cli_arguments(), "run -o json --tasks 2..4 --gpus 1 --framework pytorch --env A=1 --priority high -- python train.py --lr 1"
        )

    def test_run_passes_array_and_dependencies(self) -> None:
        for array, flag in ((100, "100"), ("1-5,8%2", "1-5,8%2"), ([3, 7, 10], "[3,7,10]"), ([5], "[5]"), (range(2, 8, 2), "[2,4,6]")):
            llmos.run(["true"], array=array)
            self.assertEqual(self.last_cli_arguments(), f"run -o json --array {flag} -- true")
        llmos.run(["true"], after="align:each")
        self.assertEqual(self.last_cli_arguments(), "run -o json --after align:each -- true")
        llmos.run("count.yaml", after=[llmos.Job("train-1"), "prepare:any"])
        self.assertEqual(self.last_cli_arguments(), "run -o json --after train-1 --after prepare:any count.yaml")

    def test_failed_indices_can_be_rerun(self) -> None:
        job = llmos.Job("train-1")
        self.assertEqual(job.failed_indices(), [1, 2, 3, 8, 10, 12, 14, 16])
        llmos.run(again=job, memory="32Gi")
        self.assertEqual(self.last_cli_arguments(), "run -o json --again train-1 --memory 32Gi")
        llmos.run(again="sweep")
        self.assertEqual(self.last_cli_arguments(), "run -o json --again sweep")
        job.logs(failed=True)
        self.assertEqual(self.last_cli_arguments(), "logs train-1 --failed")

    def test_run_requires_a_job(self) -> None:
        with self.assertRaisesRegex(ValueError, "nothing to run"):
            llmos.run()
        with self.assertRaisesRegex(ValueError, "nothing to run"):
            llmos.run([], again="sweep")

    def test_cli_error_raises_llmos_error(self) -> None:
        with self.assertRaisesRegex(llmos.LlmosError, "bad.yaml:3: count: invalid task count 0") as caught:
            llmos.run("bad.yaml")
        self.assertEqual(caught.exception.code, 2)
        with self.assertRaisesRegex(llmos.LlmosError, "there is no job"):
            llmos.Job("train-1").stop()

    def test_wait_returns_result(self) -> None:
        result = llmos.Job("train-1").wait()
        self.assertEqual(result, llmos.Result("train-1", "failed", 3, "rank 1: exit 3", 2))
        self.assertFalse(result.ok)
        self.assertEqual(llmos.Job("train-1").why(), "it waits for 2 GPUs")

    def test_failed_job_is_done(self) -> None:
        job = llmos.Job("train-1")
        self.assertEqual((job.state, job.done(), job.cancel()), ("failed", True, False))
        self.assertEqual(job.wait(timeout=0).reason, "rank 1: exit 3")

    def test_submit_requires_credentials(self) -> None:
        with self.assertRaisesRegex(llmos.LlmosError, "^cannot load the cluster credentials: .*client.json.*\nhint: log in with llmos login"):
            llmos.submit(print)

    def test_logs_returns_stdout_and_stderr(self) -> None:
        job = llmos.Job("train-1")
        self.assertEqual(job.logs(rank=1, tail=5), "[0] hello\ufffd\n[1] sorry\n")
        self.assertEqual(self.last_cli_arguments(), "logs train-1 --rank 1 --tail 5")
        self.assertEqual(sorted(job.follow()), ["[0] hello\ufffd", "[1] sorry"])

    def test_missing_binary_raises_llmos_error(self) -> None:
        with mock.patch.dict(os.environ, {"LLMOS_PROGRAM": "/nowhere/llmos"}), self.assertRaisesRegex(llmos.LlmosError, "add llmos to PATH"):
            llmos.run("train.yaml")


if __name__ == "__main__":
    unittest.main()
