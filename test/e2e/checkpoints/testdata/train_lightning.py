"""Trains a small network with Lightning, and loads the best checkpoint at the end."""

import os

import harness
import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from torch.utils.data import DataLoader, TensorDataset


class Regression(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = torch.nn.Sequential(torch.nn.Linear(8, 64), torch.nn.Tanh(), torch.nn.Linear(64, 1))

    def training_step(self, batch):
        inputs, targets = batch
        return torch.nn.functional.mse_loss(self.net(inputs), targets)

    def validation_step(self, batch):
        inputs, targets = batch
        # The validation targets contradict the training targets, so the first checkpoint is the best.
        self.log("val_loss", torch.nn.functional.mse_loss(self.net(inputs), -targets))

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=0.002)


class Harness(lightning.Callback):
    def on_train_start(self, trainer, module):
        harness.report("start", trainer.global_step)

    def on_train_batch_end(self, trainer, module, outputs, batch, index):
        harness.report(f"loss at step {trainer.global_step}", outputs["loss"].item())
        harness.end_step(trainer.global_step)
        if harness.should_kill(trainer.global_step):
            # Lightning has then replaced its numbered file, but not last.ckpt.
            harness.kill_before_rename("last.ckpt")


lightning.seed_everything(0)
inputs = torch.randn(8 * harness.SAVE_STEPS, 8)
data = DataLoader(TensorDataset(inputs, inputs.sum(1, keepdim=True)), batch_size=8)
model = Regression()

# A callback with a monitor updates last.ckpt only when the metric improves, so save_last needs its own callback.
best = ModelCheckpoint(dirpath="out", monitor="val_loss", filename="best")
last = ModelCheckpoint(dirpath="out", save_last=True)
trainer = lightning.Trainer(
    max_epochs=harness.STEPS // harness.SAVE_STEPS,
    callbacks=[Harness(), best, last],
    accelerator="cpu",
    logger=False,
    enable_progress_bar=False,
    enable_model_summary=False,
)
trainer.fit(model, data, data, ckpt_path="last")

harness.report("final weights", harness.digest(model.state_dict()))
harness.report("best checkpoint", os.path.relpath(best.best_model_path))
harness.report("best score", best.best_model_score.item())
harness.report("best step", torch.load(best.best_model_path)["global_step"])
harness.report("best weights", harness.digest(Regression.load_from_checkpoint(best.best_model_path).state_dict()))
