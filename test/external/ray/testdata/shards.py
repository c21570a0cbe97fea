"""Saves one shard on each node in the first attempt, and lists each node's shards in the second."""

import os
import threading
from pathlib import Path

import ray


@ray.remote(num_gpus=1)
class Worker:
    def __init__(self) -> None:
        self.save_dir = Path(os.environ["LLMOS_CHECKPOINT_DIR"], "step-1")

    def save(self, index: int) -> None:
        unfinished = self.save_dir.with_suffix(".tmp")
        unfinished.mkdir(parents=True)
        (unfinished / f"shard-{index}").write_text(str(index))
        unfinished.rename(self.save_dir)

    def list_shards(self) -> list[str]:
        return sorted(path.name for path in self.save_dir.glob("shard-*"))


ray.init()
workers = [Worker.remote() for _ in range(2)]
shards = ray.get([worker.list_shards.remote() for worker in workers])
if os.environ["LLMOS_EPOCH"] == "1":
    ray.get([worker.save.remote(index) for index, worker in enumerate(workers)])
    print("saved")
    threading.Event().wait()
print("restored", shards)
