"""Fits a small network to a sine wave. deploy/jobs/sweep.yaml runs this script as a sweep."""

import argparse

import torch
from torch.utils.tensorboard import SummaryWriter

import llmos

STEPS = 300
REPORT_EVERY = 10


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lr", type=float, required=True)
    parser.add_argument("--width", type=int, required=True)
    args = parser.parse_args()

    torch.manual_seed(0)
    torch.set_num_threads(1)
    train_x = torch.rand(256, 1) * 2 - 1
    val_x = torch.rand(256, 1) * 2 - 1
    model = torch.nn.Sequential(
        torch.nn.Linear(1, args.width),
        torch.nn.Tanh(),
        torch.nn.Linear(args.width, 1),
    )
    optimizer = torch.optim.SGD(model.parameters(), lr=args.lr, momentum=0.9)
    mse = torch.nn.MSELoss()

    with SummaryWriter("runs") as writer:
        for step in range(1, STEPS + 1):
            loss = mse(model(train_x), torch.sin(3 * train_x))
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
            if step % REPORT_EVERY == 0:
                val_loss = mse(model(val_x), torch.sin(3 * val_x)).item()
                llmos.report(step=step, steps=STEPS, loss=loss.item(), val_loss=val_loss)
                writer.add_scalar("val_loss", val_loss, step)
    torch.save(model.state_dict(), "model.pt")


if __name__ == "__main__":
    main()
