"""Tests the device that llmos.torch.init selects. PyTorch is a mock, so the tests need no GPU."""

from __future__ import annotations

import importlib
import sys
import unittest
from unittest import mock

import llmos
from test_task import task_environment


def select_device(env: dict[str, str], gpus: int) -> tuple[object, list[object]]:
    """Return the result of llmos.torch.init, and the devices that it made current."""
    current: list[object] = []
    torch = mock.Mock()
    torch.device = lambda *parts: ":".join(map(str, parts))
    torch.cuda.is_available.return_value = gpus > 0
    torch.cuda.device_count.return_value = gpus
    torch.cuda.set_device = current.append
    modules = {"torch": torch, "torch.distributed": torch.distributed}
    with task_environment(env), mock.patch.dict(sys.modules, modules), mock.patch.dict(vars(llmos)), mock.patch("signal.signal"):
        sys.modules.pop("llmos.torch", None)
        return importlib.import_module("llmos.torch").init(), current


class DeviceTest(unittest.TestCase):
    def test_gpu_is_selected_by_local_rank(self) -> None:
        worker = {"RANK": "7", "WORLD_SIZE": "8", "LOCAL_RANK": "3", "LOCAL_WORLD_SIZE": "4"}
        task_for_each_gpu = {"RANK": "3", "WORLD_SIZE": "4", "LOCAL_RANK": "0", "LLMOS_LOCAL_RANK": "3"}
        mpi_rank = {"OMPI_COMM_WORLD_RANK": "1", "OMPI_COMM_WORLD_SIZE": "2", "OMPI_COMM_WORLD_LOCAL_RANK": "1", "OMPI_COMM_WORLD_LOCAL_SIZE": "2"}
        for name, env, gpus, want in (
            ("torchrun worker", worker, 4, "cuda:3"),
            ("worker that sees only its own GPU", worker, 1, "cuda:0"),
            ("more workers than GPUs", worker, 2, "cuda:1"),
            ("one task for each GPU", task_for_each_gpu, 1, "cuda:0"),
            ("no launcher", {}, 2, "cuda:0"),
            ("mpirun in one task", {"RANK": "0", "WORLD_SIZE": "1", "LOCAL_RANK": "0", **mpi_rank}, 2, "cuda:1"),
        ):
            with self.subTest(name):
                self.assertEqual(select_device(env, gpus), (want, [want]))

    def test_worker_without_gpu_uses_cpu(self) -> None:
        self.assertEqual(select_device({"RANK": "1", "WORLD_SIZE": "2", "LOCAL_RANK": "1"}, 0), ("cpu", []))


if __name__ == "__main__":
    unittest.main()
