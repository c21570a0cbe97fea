"""Trains a small transformer on the text of Python's help topics. Rank 0 prints a record after each round."""

import argparse
import hashlib
import json
import os
import time
from pydoc_data.topics import topics

import torch
from torch import nn

import llmos.torch

parser = argparse.ArgumentParser()
parser.add_argument("--wrap", choices=["ddp", "fsdp"], default="ddp")
parser.add_argument("--synchronous", action="store_true", help="train without Sites")
parser.add_argument("--streams", type=int, default=1, help="number of ranks whose batches this rank takes")
parser.add_argument("--dtype", default="float32")
parser.add_argument("--width", type=int, default=64)
parser.add_argument("--layers", type=int, default=2)
parser.add_argument("--batch", type=int, default=4)
parser.add_argument("--rate", type=float, default=1e-2)  # the best of 0.003, 0.006, 0.01 and 0.02 for synchronous training
parser.add_argument("--steps", type=int, default=1500)
parser.add_argument("--every", type=int, default=30)
parser.add_argument("--seed", type=int, default=0)
parser.add_argument("--evaluate", type=int, default=0, help="steps between two evaluations")
args = parser.parse_args()

CONTEXT = 64
torch.set_num_threads(1)
llmos.torch.init()
text = torch.tensor(list("".join(topics[name] for name in sorted(topics)).encode("ascii", "replace")))
pages = text[: len(text) // 1024 * 1024].view(-1, 1024)
held_out = pages[::20].reshape(-1)
training = pages[torch.arange(len(pages)) % 20 != 0].reshape(-1)


class Model(nn.Module):
    def __init__(self):
        super().__init__()
        self.tokens = nn.Embedding(128, args.width)
        self.positions = nn.Embedding(CONTEXT, args.width)
        self.layers = nn.ModuleList(
            nn.TransformerEncoderLayer(args.width, 4, 4 * args.width, dropout=0, batch_first=True, norm_first=True)
            for _ in range(args.layers)
        )
        self.norm = nn.LayerNorm(args.width)
        self.head = nn.Linear(args.width, 128)

    def forward(self, windows):
        x = self.tokens(windows[:, :-1]) + self.positions(torch.arange(CONTEXT))
        mask = torch.full((CONTEXT, CONTEXT), -torch.inf, dtype=x.dtype).triu(1)
        for layer in self.layers:
            x = layer(x, mask)
        return nn.functional.cross_entropy(self.head(self.norm(x)).flatten(0, 1).float(), windows[:, 1:].flatten())


def sample(source, count, seed):
    starts = torch.randint(len(source) - CONTEXT, (count, 1), generator=torch.Generator().manual_seed(seed))
    return source[starts + torch.arange(CONTEXT + 1)]


def batch(site, step):
    first = (site * llmos.world_size() + llmos.rank()) * args.streams
    seeds = [(args.seed * 64 + stream) * 100_000 + step for stream in range(first, first + args.streams)]
    return torch.cat([sample(training, args.batch, seed) for seed in seeds])


def record(step, **fields):
    if step == args.steps or (args.evaluate and step % args.evaluate == 0):
        with torch.no_grad():
            fields["loss"] = sum(float(model(sample(held_out, 32, seed))) for seed in range(8)) / 8
        if args.wrap == "fsdp":
            model.reshard()
    if llmos.rank() == 0:
        print("record", json.dumps({"step": step, "seconds": time.monotonic() - started, **fields}), flush=True)


def digest():
    """Return a digest of the model's bits on all ranks."""
    own = hashlib.sha256()
    for parameter in model.parameters():
        local = parameter.to_local() if hasattr(parameter, "to_local") else parameter
        own.update(local.detach().float().numpy().tobytes())
    digests = [own.hexdigest()] * llmos.world_size()
    if llmos.world_size() > 1:
        torch.distributed.all_gather_object(digests, digests[0])
    assert args.wrap == "fsdp" or len(set(digests)) == 1, "the ranks of a site have different weights"
    return hashlib.sha256("".join(digests).encode()).hexdigest()


torch.manual_seed(args.seed)
model = Model().to(getattr(torch, args.dtype))
parameters = sum(parameter.numel() for parameter in model.parameters())
if args.wrap == "fsdp":
    from torch.distributed.fsdp import fully_shard

    fully_shard(model)
elif llmos.world_size() > 1:
    model = nn.parallel.DistributedDataParallel(model)
optimizer = torch.optim.AdamW(model.parameters(), lr=args.rate)


def train(site, step):
    optimizer.param_groups[0]["lr"] = args.rate * min((step + 1) / 30, 1 - 0.9 * step / args.steps)
    model(batch(site, step)).backward()
    optimizer.step()
    optimizer.zero_grad()


started = time.monotonic()
if args.synchronous:
    for step in range(args.steps):
        train(0, step)
        if (step + 1) % args.every == 0:
            record(step + 1)
else:
    sites = llmos.torch.Sites(model, optimizer, every=args.every)
    while sites.step < args.steps:
        train(sites.index, sites.step)
        if sites.step % args.every == 0:
            epoch = int(os.environ["LLMOS_EPOCH"])
            record(sites.step, round=sites.round, members=sites.members, digest=digest(), epoch=epoch, parameters=parameters)
