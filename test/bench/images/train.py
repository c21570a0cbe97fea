"""Trains a small network with DistributedDataParallel, and resumes from the latest checkpoint."""

import os
import time

import torch
import torch.distributed as dist

STEPS = 200
SAVE_EVERY = 20
PAUSE = 0.1  # seconds; the training must outlast the kill on a fast machine too


def main() -> None:
    torch.set_num_threads(1)
    dist.init_process_group("gloo")
    model = torch.nn.Sequential(torch.nn.Linear(16, 64), torch.nn.Tanh(), torch.nn.Linear(64, 1))
    optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
    done = 0
    if resume := os.environ.get("LLMOS_RESUME"):
        saved = torch.load(resume)
        model.load_state_dict(saved["model"])
        optimizer.load_state_dict(saved["optimizer"])
        done = saved["step"]
        print(f"resumed from step {done}", flush=True)
    parallel = torch.nn.parallel.DistributedDataParallel(model)
    for step in range(done + 1, STEPS + 1):
        torch.manual_seed(step * dist.get_world_size() + dist.get_rank())
        x = torch.randn(64, 16)
        loss = torch.nn.functional.mse_loss(parallel(x), x[:, :4].sin().sum(1, keepdim=True))
        optimizer.zero_grad()
        torch.autograd.backward(loss)
        optimizer.step()
        if step % SAVE_EVERY == 0 and dist.get_rank() == 0:
            directory = os.environ["LLMOS_CHECKPOINT_DIR"]
            with open(f"{directory}/.new", "wb") as file:
                torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, file)
            os.rename(f"{directory}/.new", f"{directory}/step-{step}.pt")
            print(f"saved step {step}, loss {loss.item():.4f}", flush=True)
        time.sleep(PAUSE)
    dist.destroy_process_group()


main()
