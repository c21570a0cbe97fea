"""Checks the step after a checkpoint, and the protections against silent wrong results. Runs as a single site."""

import unittest

import torch

import llmos.torch
from llmos._site_layout import Layout
from llmos._site_ranks import Ranks
from llmos._site_recovery import SkippedStepGuard

check = unittest.TestCase()
model = torch.nn.Sequential(torch.nn.Linear(300, 2), torch.nn.BatchNorm1d(2))
sites = llmos.torch.Sites(model, None, every=2, first_step=101, hook=False)
check.assertEqual(sites.step, 101)

model(torch.randn(8, 300))
sites.advance()
sites.advance()
check.assertEqual((sites.step, sites.round), (103, 1))

statistics = model[1].running_mean.clone()
model[0].weight.data.fill_(torch.nan)
model(torch.randn(8, 300))
sites.advance()
sites.advance()
check.assertTrue(torch.equal(model[1].running_mean, statistics))

with check.assertRaisesRegex(RuntimeError, "already created Sites"):
    llmos.torch.Sites(model, None, hook=False)

optimizer = torch.optim.SGD(model.parameters(), lr=1)
SkippedStepGuard(optimizer)
for _ in range(200):
    optimizer.zero_grad()
model[0].weight.grad = torch.full((2, 300), torch.inf)
with check.assertRaisesRegex(RuntimeError, "gradients are not finite"):
    optimizer.zero_grad()

model[0].weight.requires_grad = False
before = Layout(model, None, Ranks()).description
model[0].weight[-1, -1] += 1
check.assertNotEqual(Layout(model, None, Ranks()).description, before)
