"""Trains a small model with DistributedDataParallel, and prints every loss exactly.

Each rank saves its own random state. With HOLD_AT, the script waits forever at that step.
"""

import os
import signal
from pathlib import Path

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
torch.manual_seed(0)
layers = torch.nn.Sequential(torch.nn.Linear(64, 32768), torch.nn.ReLU(), torch.nn.Dropout(0.1), torch.nn.Linear(32768, 1))
model = torch.nn.parallel.DistributedDataParallel(layers)
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-5)
torch.manual_seed(1 + dist.get_rank())
step = 0
if resume := os.environ.get("LLMOS_RESUME"):
    saved = torch.load(resume)
    model.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
    torch.set_rng_state(saved["random"])
    step = saved["step"]

directory = Path(os.environ["LLMOS_CHECKPOINT_DIR"])
while step < 40:
    step += 1
    x = torch.randn(32, 64)
    loss = (model(x) - x.sum(1, keepdim=True)).square().mean()
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    print(f"loss of rank {dist.get_rank()} at step {step}: {loss.item()!r}", flush=True)
    if step % 10 == 0:
        torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict(), "random": torch.get_rng_state(), "step": step}, directory / "save.tmp")
        (directory / "save.tmp").rename(directory / f"step-{step}.pt")
    if str(step) == os.environ.get("HOLD_AT"):
        signal.pause()
dist.destroy_process_group()
