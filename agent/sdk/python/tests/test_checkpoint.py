"""Tests how the SDK saves, registers and finds checkpoints, and rejects stale attempts."""

from __future__ import annotations

import contextlib
import io
import os
import tempfile
import unittest
from pathlib import Path
from typing import Optional
from unittest import mock

import llmos
import llmos._checkpoint
from test_task import task_environment


class CheckpointTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.dir = Path(directory.name)
        self.out = io.StringIO()
        redirect = contextlib.redirect_stdout(self.out)
        redirect.__enter__()
        self.addCleanup(redirect.__exit__, None, None, None)

    def as_rank(self, rank: int = 0, epoch: int = 1, world: int = 2, **extra_env: str) -> "contextlib.AbstractContextManager[object]":
        return task_environment({"RANK": str(rank), "WORLD_SIZE": str(world), "LLMOS_EPOCH": str(epoch), "LLMOS_JOB_DIR": str(self.dir), **extra_env})

    def save(self, step: int, keep: int = 3) -> None:
        with llmos.saving(step, suffix=".txt", keep=keep) as path:
            path.write_text(f"{llmos.rank()}:{step}")

    def read_resume_checkpoint(self) -> Optional[str]:
        path = llmos.resume_path()
        return None if path is None else path.read_text()

    def test_auxiliary_task_does_not_replace_the_trainers_checkpoint(self) -> None:
        with self.as_rank(world=1):
            self.save(5)
        with self.as_rank(world=1, LLMOS_AUXILIARY_RANK="1"):
            self.assertEqual(self.read_resume_checkpoint(), "0:5")
            with llmos.saving(5, suffix=".txt") as path:
                path.write_text("auxiliary")
            self.assertEqual(self.read_resume_checkpoint(), "auxiliary")
        with self.as_rank(world=1):
            self.assertEqual(self.read_resume_checkpoint(), "0:5")

    def test_no_checkpoint_resumes_from_step_0(self) -> None:
        with self.as_rank():
            self.assertEqual((llmos.resume_path(), llmos.resume_step()), (None, 0))

    def test_should_save_respects_interval_and_time_share(self) -> None:
        now, saves = [0.0], []
        with self.as_rank(LLMOS_CHECKPOINT_SECONDS="30"), mock.patch("time.monotonic", lambda: now[0]), \
                mock.patch("llmos._checkpoint._save_timing", llmos._checkpoint._SaveTiming()):
            for step in range(300):
                if llmos.should_save():
                    with llmos.saving(step) as path:
                        path.write_text("x")
                        now[0] += 0.5 if step > 60 else 0.0
                    saves.append(step)
                now[0] += 1
        self.assertEqual(saves, [30, 60, 90, 190, 290])

    def test_rank_0_saves_for_all(self) -> None:
        with self.as_rank():
            self.save(10)
            self.save(20)
        self.assertIn(f"@llmos checkpoint step=20 path={self.dir}/checkpoints/step-20.txt\n", self.out.getvalue())
        for rank in (0, 1):
            with self.as_rank(rank, epoch=2):
                self.assertEqual((self.read_resume_checkpoint(), llmos.resume_step()), ("0:20", 20))

    def test_ranks_resume_from_latest_common_step(self) -> None:
        for rank, steps in ((0, (10, 20, 30)), (1, (10, 20))):
            with self.as_rank(rank):
                for step in steps:
                    self.save(step)
        for rank in (0, 1):
            with self.as_rank(rank, epoch=2):
                self.assertEqual((self.read_resume_checkpoint(), llmos.resume_step()), (f"{rank}:20", 20))
        with self.as_rank(2, epoch=2, world=3):  # an elastic job has grown to three ranks
            self.assertEqual(self.read_resume_checkpoint(), "0:20")
        with self.as_rank(0, epoch=2, world=1):  # the job has shrunk to one rank, which continues training
            self.save(40)
        with self.as_rank(0, epoch=3):
            self.assertEqual(self.read_resume_checkpoint(), "0:40")

    def test_old_checkpoints_are_deleted(self) -> None:
        with self.as_rank():
            for step in (1, 2, 3, 4):
                self.save(step, keep=2)
        self.assertEqual(sorted(os.listdir(self.dir / "checkpoints")), ["step-3.txt", "step-4.txt"])

    def test_failed_save_leaves_no_files(self) -> None:
        with self.as_rank():
            self.save(10)
            with self.assertRaises(OSError), llmos.saving(20) as path:
                path.mkdir()
                raise OSError("the disk is full")
            self.assertEqual(self.read_resume_checkpoint(), "0:10")
        self.assertEqual(os.listdir(self.dir / "checkpoints"), ["step-10.txt"])

    def test_saving_a_step_again_replaces_its_directory(self) -> None:
        with self.as_rank():
            for text in ("a", "b"):
                with llmos.saving(5) as path:
                    path.mkdir()
                    (path / text).write_text(text)
            resumed = llmos.resume_path()
            assert resumed is not None
            self.assertEqual(os.listdir(resumed), ["b"])

    def test_stale_attempt_cannot_save(self) -> None:
        with self.as_rank(epoch=2):
            self.save(10)
        with self.as_rank(epoch=1), self.assertRaisesRegex(llmos.StaleAttemptError, "in attempt 1: the newer attempt 2 has already saved"):
            self.save(10)
        with self.as_rank(epoch=3):
            self.assertEqual(self.read_resume_checkpoint(), "0:10")

    def test_llmos_resume_overrides_saved_checkpoints(self) -> None:
        with self.as_rank():
            self.save(10)
        with self.as_rank(LLMOS_RESUME="/data/resume/step-700.pt"):
            self.assertEqual((str(llmos.resume_path()), llmos.resume_step()), ("/data/resume/step-700.pt", 700))
        with self.as_rank(LLMOS_RESUME="/data/resume/latest", LLMOS_RESUME_STEP="12"):
            self.assertEqual(llmos.resume_step(), 12)

    def test_unregistered_checkpoint_is_found_by_name(self) -> None:
        directory = self.dir / "checkpoints"
        directory.mkdir()
        for name in ("step-9.pt", "step-80.pt", "step-90.pt.tmp", ".tmp-step-95", "notes"):
            (directory / name).write_text(name)
        with self.as_rank():
            self.assertEqual((self.read_resume_checkpoint(), llmos.resume_step()), ("step-80.pt", 80))

    def test_checkpoint_saved_registers_a_file(self) -> None:
        with self.as_rank():
            with self.assertRaises(FileNotFoundError):
                llmos.checkpoint_saved(self.dir / "nothing", 3)
            (self.dir / "own").write_text("own")
            llmos.checkpoint_saved(self.dir / "own", 3)
            self.assertEqual((self.read_resume_checkpoint(), llmos.resume_step()), ("own", 3))

    def test_saves_to_directory_that_llmos_manages(self) -> None:
        managed = self.dir / "kept"
        for rank in (0, 1):  # ranks that share a working directory can also share this directory
            with self.as_rank(rank, LLMOS_CHECKPOINT_DIR=str(managed)):
                for step in (8, 9, 10):
                    self.save(step, keep=2)
                self.assertIsNone(llmos.resume_path())  # llmos selects the checkpoint, so the SDK ignores local files
        self.assertEqual(sorted(os.listdir(managed)), ["rank-1-step-10.txt", "rank-1-step-9.txt", "step-10.txt", "step-9.txt"])
        self.assertIn(f"@llmos checkpoint step=10 path={managed}/rank-1-step-10.txt\n", self.out.getvalue())
        self.assertEqual(os.listdir(self.dir), ["kept"])

    def test_saves_to_working_directory_without_shared_directory(self) -> None:
        before = os.getcwd()
        os.chdir(self.dir)
        try:
            with task_environment({}):
                self.save(10)
                self.assertEqual(self.read_resume_checkpoint(), "0:10")
        finally:
            os.chdir(before)
        self.assertIn("@llmos checkpoint step=10 path=checkpoints/step-10.txt\n", self.out.getvalue())


if __name__ == "__main__":
    unittest.main()
