"""Trains on two nodes until Lightning requeues the job, and for five more steps after that."""

import os
import signal
from pathlib import Path

import pytorch_lightning as pl
import torch
from pytorch_lightning.plugins.environments import SLURMEnvironment

attempt = int(os.environ.get("SLURM_RESTART_COUNT", "0"))
# The test's nodes share one host, and their names do not resolve.
SLURMEnvironment.resolve_root_node_address = staticmethod(lambda _: "127.0.0.1")


class Model(pl.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)

    def on_train_start(self):
        self.first_step = self.global_step
        print(f"attempt {attempt} rank {self.global_rank} of {self.trainer.world_size} resumed: {self.global_step > 0}", flush=True)

    def training_step(self, batch, _):
        return self.layer(batch).square().mean()

    def on_train_batch_end(self, *_):
        if self.global_step == self.first_step + 5:
            Path(f"trained.{self.global_rank}").touch()
            self.trainer.should_stop = True
            # Lightning saves inside its signal handler, which deadlocks if the ranks are in different collectives.
            while attempt == 0:
                signal.pause()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.01)


trainer = pl.Trainer(
    accelerator="cpu", devices=1, num_nodes=2, strategy="ddp", max_epochs=-1, logger=False, enable_checkpointing=False, enable_progress_bar=False
)
trainer.fit(Model(), torch.utils.data.DataLoader(torch.randn(4096, 4), batch_size=2))
