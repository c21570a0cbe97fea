"""Prints the cluster's resources, and trains with Ray Train. Attempt N blocks after step 3 * N."""

import os
import tempfile
import threading
from pathlib import Path

import ray
import ray.train
import torch
from ray.train.torch import TorchTrainer, prepare_model
from ray.util.placement_group import placement_group, remove_placement_group
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

ATTEMPT = int(os.environ["LLMOS_EPOCH"])
TASKS = 3
LAST_STEP = 9


@ray.remote(num_cpus=1, num_gpus=2)
def describe_task() -> tuple[str, int, list[str]]:
    inherited = [name for name in ("RANK", "WORLD_SIZE", "LOCAL_RANK", "MASTER_ADDR", "MASTER_PORT") if name in os.environ]
    return os.environ["LLMOS_TASK_ID"], len(ray.get_gpu_ids()), inherited


def print_resources() -> None:
    for node in ray.nodes():
        has = node["Resources"]
        mib = (has["memory"] + has["object_store_memory"]) / 2**20
        print(f"node with {has['CPU']:g} CPUs, {has['GPU']:g} GPUs and {mib:.10g} MiB")
    group = placement_group([{"CPU": 1, "GPU": 2}] * TASKS, strategy="STRICT_SPREAD")
    strategies = [PlacementGroupSchedulingStrategy(group, bundle) for bundle in range(TASKS)]
    tasks, gpus, inherited = zip(*ray.get([describe_task.options(scheduling_strategy=s).remote() for s in strategies]))
    print(f"the placement group has {sum(gpus)} GPUs in {len(set(tasks))} tasks")
    print("actors inherit", inherited if any(inherited) else "no rank variables")
    remove_placement_group(group)


def train() -> None:
    rank = ray.train.get_context().get_world_rank()
    model = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(model.weight)
    saved_step = 0
    if checkpoint := ray.train.get_checkpoint():
        with checkpoint.as_directory() as directory:
            saved_step, state = torch.load(Path(directory, "state.pt"))
        model.load_state_dict(state)
    if rank == 0:
        print(f"attempt {ATTEMPT} starts after step {saved_step}")
    parallel = prepare_model(model)
    optimizer = torch.optim.SGD(parallel.parameters(), lr=1)
    for step in range(saved_step + 1, LAST_STEP + 1):
        optimizer.zero_grad()
        # The mean gradient of the three ranks is -2, so each step adds 2 to the weight.
        (-parallel(torch.tensor([rank + 1.0]))).sum().backward()
        optimizer.step()
        with tempfile.TemporaryDirectory() as directory:
            torch.save((step, model.state_dict()), Path(directory, "state.pt"))
            checkpoint = ray.train.Checkpoint.from_directory(directory) if rank == 0 else None
            ray.train.report({"step": step, "weight": round(model.weight.item(), 3)}, checkpoint=checkpoint)
        if step == 3 * ATTEMPT and step < LAST_STEP:
            ray.train.get_all_reported_checkpoints()  # waits until Ray Train has recorded the checkpoint
            if rank == 0:
                print(f"attempt {ATTEMPT} saved step {step}")
            threading.Event().wait()


ray.init()
print_resources()
result = TorchTrainer(
    train,
    scaling_config=ray.train.ScalingConfig(num_workers=TASKS, placement_strategy="STRICT_SPREAD"),
    run_config=ray.train.RunConfig(name="train", storage_path=os.environ["LLMOS_JOB_DIR"]),
).fit()
print(f"finished at step {result.metrics['step']} with weight {result.metrics['weight']}")
