"""Fits a linear model with DistributedDataParallel, and resumes from its newest checkpoint. The script does not import llmos.

Run it with: llmos run --follow deploy/jobs/pytorch/train.yaml
"""

import os
from pathlib import Path

import torch

STEPS = 3000
SAVE_EVERY = 500
OUT = Path("out")  # checkpoint.path in train.yaml


def step_of(checkpoint: Path) -> int:
    return int(checkpoint.stem.split("-")[1])


def main() -> None:
    has_gpu = torch.cuda.is_available()
    device = torch.device("cuda", int(os.environ["LOCAL_RANK"])) if has_gpu else torch.device("cpu")
    if has_gpu:
        torch.cuda.set_device(device)
    torch.distributed.init_process_group("nccl" if has_gpu else "gloo")
    rank = torch.distributed.get_rank()
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(32, 1).to(device))
    optimizer = torch.optim.Adam(model.parameters(), lr=0.001)

    done = 0
    newest = max(OUT.glob("step-*.pt"), key=step_of, default=None)
    if newest is not None:
        saved = torch.load(newest, map_location=device)
        model.load_state_dict(saved["model"])
        optimizer.load_state_dict(saved["optimizer"])
        done = step_of(newest)
    print(f"rank {rank} starts after step {done}", flush=True)

    for step in range(done + 1, STEPS + 1):
        torch.manual_seed(hash((step, rank)))
        inputs = torch.randn(64, 32, device=device)
        loss = (model(inputs) - inputs.sum(dim=1, keepdim=True)).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        if step % SAVE_EVERY == 0 and rank == 0:
            OUT.mkdir(exist_ok=True)
            torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict()}, OUT / "save.tmp")
            (OUT / "save.tmp").rename(OUT / f"step-{step}.pt")
            print(f"@llmos step={step} steps={STEPS} loss={loss.item():.4f}", flush=True)
    torch.distributed.destroy_process_group()


if __name__ == "__main__":
    main()
