"""What the client asks of the llmos program, and what it makes of the answers."""

from __future__ import annotations

import os
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import llmos

# A program that notes its arguments and answers as llmos does.
FAKE = """#!/bin/sh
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


class Client(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        program, self.log = Path(folder.name) / "llmos", Path(folder.name) / "log"
        program.write_text(FAKE.format(log=self.log))
        program.chmod(0o755)
        patch = mock.patch.dict(os.environ, {"LLMOS_PROGRAM": str(program), "LLMOS_CLIENT_DIR": folder.name})  # where no cluster is known
        patch.start()
        self.addCleanup(patch.stop)

    def asked(self) -> str:
        return self.log.read_text().splitlines()[-1]

    def test_a_file(self) -> None:
        self.assertEqual(llmos.run("train.yaml", name="t", retries=2).id, "train-1")
        self.assertEqual(self.asked(), "run -o json --name t --retries 2 train.yaml")

    def test_a_command(self) -> None:
        llmos.run(["python", "train.py", "--lr", "1"], tasks="2..4", gpus=1, framework="pytorch", env={"A": "1"}, options=["--priority", "high"])
        self.assertEqual(
            self.asked(), "run -o json --tasks 2..4 --gpus 1 --framework pytorch --env A=1 --priority high -- python train.py --lr 1"
        )

    def test_an_array(self) -> None:
        for array, flag in ((100, "100"), ("1-5,8%2", "1-5,8%2"), ([3, 7, 10], "[3,7,10]"), ([5], "[5]"), (range(2, 8, 2), "[2,4,6]")):
            llmos.run(["true"], array=array)
            self.assertEqual(self.asked(), f"run -o json --array {flag} -- true")
        llmos.run(["true"], after="align:each")
        self.assertEqual(self.asked(), "run -o json --after align:each -- true")
        llmos.run("count.yaml", after=[llmos.Job("train-1"), "prepare:any"])
        self.assertEqual(self.asked(), "run -o json --after train-1 --after prepare:any count.yaml")

    def test_failed_copies(self) -> None:
        job = llmos.Job("train-1")
        self.assertEqual(job.failed_indices(), [1, 2, 3, 8, 10, 12, 14, 16])
        llmos.run(again=job, memory="32Gi")
        self.assertEqual(self.asked(), "run -o json --again train-1 --memory 32Gi")
        llmos.run(again="sweep")
        self.assertEqual(self.asked(), "run -o json --again sweep")
        job.logs(failed=True)
        self.assertEqual(self.asked(), "logs train-1 --failed")

    def test_nothing_to_run(self) -> None:
        with self.assertRaisesRegex(ValueError, "nothing to run"):
            llmos.run()
        with self.assertRaisesRegex(ValueError, "nothing to run"):
            llmos.run([], again="sweep")

    def test_a_refusal(self) -> None:
        with self.assertRaisesRegex(llmos.LlmosError, "bad.yaml:3: count: invalid task count 0") as caught:
            llmos.run("bad.yaml")
        self.assertEqual(caught.exception.code, 2)
        with self.assertRaisesRegex(llmos.LlmosError, "there is no job"):
            llmos.Job("train-1").stop()

    def test_the_end(self) -> None:
        result = llmos.Job("train-1").wait()
        self.assertEqual(result, llmos.Result("train-1", "failed", 3, "rank 1: exit 3", 2))
        self.assertFalse(result.ok)
        self.assertEqual(llmos.Job("train-1").why(), "it waits for 2 GPUs")

    def test_is_it_done(self) -> None:
        job = llmos.Job("train-1")
        self.assertEqual((job.state, job.done(), job.cancel()), ("failed", True, False))
        self.assertEqual(job.wait(timeout=0).reason, "rank 1: exit 3")

    def test_a_function_needs_the_servers(self) -> None:
        with self.assertRaisesRegex(llmos.LlmosError, "^cannot load the cluster credentials: .*client.json.*\nhint: log in with llmos login"):
            llmos.submit(print)

    def test_logs(self) -> None:
        job = llmos.Job("train-1")
        self.assertEqual(job.logs(rank=1, tail=5), "[0] hello\ufffd\n[1] sorry\n")
        self.assertEqual(self.asked(), "logs train-1 --rank 1 --tail 5")
        self.assertEqual(sorted(job.follow()), ["[0] hello\ufffd", "[1] sorry"])

    def test_without_the_program(self) -> None:
        with mock.patch.dict(os.environ, {"LLMOS_PROGRAM": "/nowhere/llmos"}), self.assertRaisesRegex(llmos.LlmosError, "add llmos to PATH"):
            llmos.run("train.yaml")


if __name__ == "__main__":
    unittest.main()
