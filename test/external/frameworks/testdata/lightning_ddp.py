"""Lightning in 15 minutes, with as many devices and nodes as it is told."""
import sys

import lightning as L
import torch


class Line(L.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)

    def training_step(self, batch, batch_idx):
        inputs, targets = batch
        return torch.nn.functional.mse_loss(self.layer(inputs), targets)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)


inputs = torch.randn(64, 4)
data = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(inputs, inputs.sum(1, keepdim=True)), batch_size=4)
trainer = L.Trainer(accelerator="cpu", devices=int(sys.argv[1]), num_nodes=int(sys.argv[2]), strategy="ddp", max_epochs=1,
                    enable_progress_bar=False, enable_checkpointing=False, logger=False)
trainer.fit(Line(), data)
# The processes of a task share its output, and print writes the end of a line by itself.
print(f"rank {trainer.global_rank} of {trainer.world_size} took {trainer.global_step} steps\n", end="", flush=True)
