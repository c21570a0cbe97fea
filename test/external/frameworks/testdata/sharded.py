"""torch.distributed.checkpoint where the ranks share no folder: each saves its part behind its steps, and goes on from it."""
import os
import signal

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

dist.init_process_group("gloo")
rank, folder = dist.get_rank(), os.environ["LLMOS_CHECKPOINT_DIR"]
state, last = {"weights": torch.full((1000,), 100.0 * rank)}, int(os.environ.get("LLMOS_RESUME_STEP", 0))
if last:
    dcp.load(state, checkpoint_id=os.environ["LLMOS_RESUME"])
for step in range(last + 1, 31):
    state["weights"] += 1
    if step % 10 == 0:
        dcp.async_save(state, checkpoint_id=f"{folder}/step-{step}", use_collectives=False).result()
        print(f"@llmos checkpoint step={step} path={folder}/step-{step}", flush=True)  # else it counts 2 s later
    dist.barrier()
    if step == 25 and rank == 1 and not last:
        os.kill(os.getpid(), signal.SIGKILL)
print(f"rank {rank} went on from {last} to {state['weights'][0]:.0f}\n", end="", flush=True)
