"""Trains a small network with Accelerate, which names and deletes the checkpoints."""

from pathlib import Path

import harness
import torch
from accelerate import Accelerator
from accelerate.utils import ProjectConfiguration, set_seed

# load_state does not restore the counter from which Accelerate names the next checkpoint.
saved = [int(path.name.split("_")[1]) for path in Path("out/checkpoints").glob("checkpoint_*")]
project = ProjectConfiguration("out", automatic_checkpoint_naming=True, total_limit=2, iteration=max(saved, default=-1) + 1)
accelerator = Accelerator(cpu=True, project_config=project)

set_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(8, 4096), torch.nn.Tanh(), torch.nn.Dropout(0.2), torch.nn.Linear(4096, 1))
optimizer = torch.optim.Adam(model.parameters(), lr=0.001)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, gamma=0.99)
model, optimizer, scheduler = accelerator.prepare(model, optimizer, scheduler)
if saved:
    accelerator.load_state()

start = scheduler.state_dict()["last_epoch"]
harness.report("start", start)
for step in range(start + 1, harness.STEPS + 1):
    inputs = torch.randn(8, 8)
    loss = torch.nn.functional.mse_loss(model(inputs), inputs.sum(1, keepdim=True))
    optimizer.zero_grad()
    accelerator.backward(loss)
    optimizer.step()
    scheduler.step()
    harness.report(f"loss at step {step}", loss.item())
    harness.report_entries(step, "out/checkpoints")
    harness.end_step(step)
    if harness.should_kill(step):
        # The weights fit in this size, and the optimizer state does not.
        harness.kill_at_file_size(harness.weight_bytes(model) * 3 // 2)
    if step % harness.SAVE_STEPS == 0:
        accelerator.save_state()
harness.report("final weights", harness.digest(model.state_dict()))
