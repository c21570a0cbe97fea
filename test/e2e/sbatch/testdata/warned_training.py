"""Trains until the warning signal, saves and requeues. The next attempt resumes and finishes."""

import os
import signal
import subprocess
from pathlib import Path

import torch
import torch.distributed as dist
from torch.utils.data import DataLoader


def main() -> None:
    # The workers start before the handler exists, so the warning signal would kill them.
    batches = iter(DataLoader(range(10**9), batch_size=4, num_workers=2))
    warnings: list[int] = []
    signal.signal(signal.SIGUSR1, lambda number, _: warnings.append(number))
    dist.init_process_group("gloo")
    model = torch.nn.Linear(4, 1)
    if Path("state.pt").exists():
        state = torch.load("state.pt")
        model.load_state_dict(state["model"])
        print("resumed", state["step"] > 0)
        return
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    steps_after_warning = 0
    step = 0
    while steps_after_warning < 20:
        optimizer.zero_grad()
        model(next(batches).float().sin()).square().sum().backward()
        optimizer.step()
        warned = torch.tensor(len(warnings))
        dist.all_reduce(warned)
        steps_after_warning += int(warned) == dist.get_world_size()
        step += 1
        Path("training").touch()
    if dist.get_rank() == 0:
        torch.save({"model": model.state_dict(), "step": step}, "state.pt")
        job = os.environ["SLURM_JOB_ID"]
        # With the lowered limit, the next attempt would get its warning before it has a handler.
        subprocess.run(["scontrol", "update", f"JobId={job}", "TimeLimit=60"], check=True)
        subprocess.run(["scontrol", "requeue", job], check=True)
    signal.pause()


main()
