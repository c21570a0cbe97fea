"""Trains a sharded network, and saves it with the defaults of torch.distributed.checkpoint."""

from pathlib import Path

import harness
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard


def weights_digest():
    return harness.digest({name: shard.full_tensor() for name, shard in model.state_dict().items()})


def training_state(step):
    model_state, optimizer_state = get_state_dict(model, optimizer)
    return {"model": model_state, "optimizer": optimizer_state, "step": step}


dist.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(8, 4096), torch.nn.Tanh(), torch.nn.Linear(4096, 4))
fully_shard(model, mesh=init_device_mesh("cpu", (dist.get_world_size(),)))
optimizer = torch.optim.Adam(model.parameters(), lr=0.001)

state = training_state(0)
saved = [int(path.name.split("-")[1]) for path in Path("out").glob("step-*")]
if saved:
    dcp.load(state, checkpoint_id=f"out/step-{max(saved)}")
    set_state_dict(model, optimizer, model_state_dict=state["model"], optim_state_dict=state["optimizer"])

harness.report("start", state["step"])
for step in range(state["step"] + 1, harness.STEPS + 1):
    inputs = torch.randn(8, 8, generator=torch.Generator().manual_seed(100 * step + dist.get_rank()))
    loss = torch.nn.functional.mse_loss(model(inputs), inputs[:, :4].sin())
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    harness.report(f"loss at step {step}", loss.item())
    harness.end_step(step)
    if harness.should_kill(step):
        # A rank's shard of the weights and the optimizer state exceeds this size.
        harness.kill_at_file_size(harness.weight_bytes(model) // 2)
    if step % harness.SAVE_STEPS == 0:
        dcp.save(training_state(step), checkpoint_id=f"out/step-{step}")
harness.report("final weights", weights_digest())
dist.barrier()
dist.destroy_process_group()
