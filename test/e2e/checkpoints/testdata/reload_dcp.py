"""Loads and verifies every save, and then saves up to the step in the control file last-step.

The tensors depend only on the step, so any number of ranks can verify a save.
"""

import zlib
from pathlib import Path

import harness
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import DTensor, Replicate, Shard

SHARDED_TENSORS = 4
SHARDED_SHAPE = (1024, 1024)  # 4 MiB
# The saver spreads the replicated tensors over the files of all ranks, so each rank reads from every file.
REPLICATED_TENSORS = 8
LOAD_PAUSE = 0  # no save has this step


def make_state(step):
    """Returns the state of a step."""
    generator = torch.Generator().manual_seed(step)
    state = {"step": step}
    for i in range(SHARDED_TENSORS):
        whole = torch.randn(SHARDED_SHAPE, generator=generator)
        replicated = DTensor.from_local(whole, mesh, [Replicate()])
        state[f"sharded-{i}"] = replicated.redistribute(mesh, [Shard(0)])
    for i in range(REPLICATED_TENSORS):
        state[f"replicated-{i}"] = torch.randn(16, generator=generator)
    return state


def is_equal(got, want):
    if isinstance(want, DTensor):
        return torch.equal(got.to_local(), want.to_local())
    if isinstance(want, torch.Tensor):
        return torch.equal(got, want)
    return got == want


class PausingPlanner(dcp.DefaultLoadPlanner):
    """Lets the test pause the load after the first tensor."""

    has_paused = False

    def commit_tensor(self, read_item, tensor):
        super().commit_tensor(read_item, tensor)
        if not self.has_paused:
            self.has_paused = True
            harness.end_step(LOAD_PAUSE)


def verify_save(step, planner):
    """Loads a save, and reports the names of the values that differ from the saved values."""
    state = make_state(0)
    dcp.load(state, checkpoint_id=f"out/step-{step}", planner=planner)
    different = [name for name, want in make_state(step).items() if not is_equal(state[name], want)]
    harness.report(f"differences in step {step}", different)


dist.init_process_group("gloo")
mesh = init_device_mesh("cpu", (dist.get_world_size(),))
saved = [int(path.name.removeprefix("step-")) for path in Path("out").glob("step-*")]
newest = max(saved, default=0)
for step in sorted(saved, reverse=True):
    verify_save(step, PausingPlanner() if step == newest else None)
harness.report("start", newest)

last_step = int((harness.CONTROL_DIR / "last-step").read_text())
for step in range(newest + 1, last_step + 1):
    dcp.save(make_state(step), checkpoint_id=f"out/step-{step}")
    shard = Path(f"out/step-{step}/__{harness.RANK}_0.distcp")
    harness.report(f"shard of step {step}", zlib.crc32(shard.read_bytes()))
    harness.end_step(step)
dist.barrier()
dist.destroy_process_group()
