"""A PyTorch training whose ranks, told by their arguments, send themselves a signal at a step of an attempt."""

import os
import signal
import sys

import torch

import llmos
import llmos.torch

STEPS = 60
HARMS = {tuple(map(int, harm.split(":")[:3])): signal.Signals[harm.split(":")[3]] for harm in sys.argv[1:]}  # attempt:rank:step:signal


@llmos.restartable
def train():
    llmos.torch.init()
    torch.manual_seed(1)
    net = torch.nn.Sequential(torch.nn.Linear(8, 32), torch.nn.Tanh(), torch.nn.Linear(32, 1))
    optimizer = torch.optim.Adam(net.parameters(), lr=0.01)
    saved = llmos.torch.load()
    if saved is not None:
        net.load_state_dict(saved["net"])
        optimizer.load_state_dict(saved["optimizer"])
    model = torch.nn.parallel.DistributedDataParallel(net)
    print(f"attempt {llmos.epoch()} rank {llmos.rank()} is process {os.getpid()}")
    for step in range(llmos.resume_step(), STEPS):
        harm = HARMS.get((llmos.epoch(), llmos.rank(), step))
        if harm is not None:
            os.kill(os.getpid(), harm)
        x = torch.randn(16, 8, generator=torch.Generator().manual_seed(step * 100 + llmos.rank()))
        loss = (model(x) - x.sum(1, keepdim=True).sin()).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        llmos.report(step=step + 1, steps=STEPS, loss=loss.item())
        if (step + 1) % 10 == 0:
            llmos.torch.save(step + 1, net=net.state_dict(), optimizer=optimizer.state_dict())
    print(f"rank {llmos.rank()} ends with loss {loss.item():.5f}")


train()
