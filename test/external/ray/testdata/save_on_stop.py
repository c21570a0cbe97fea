"""Uses an actor on each node after SIGTERM, as a driver that saves a checkpoint does."""

import os
import signal
import threading

import ray


@ray.remote(num_gpus=1)
class Worker:
    def state(self) -> str:
        return os.environ["LLMOS_TASK_ID"]


ray.init()
workers = [Worker.remote() for _ in range(2)]
ray.get([worker.state.remote() for worker in workers])
stopped = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopped.set())  # ray.init() installs a handler of its own
print("waiting for the stop signal")
while not stopped.wait(1):  # Python runs a handler late if another thread receives the signal
    pass
print(f"saved the state of {len(set(ray.get([worker.state.remote() for worker in workers])))} actors")
