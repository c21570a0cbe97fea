"""Accelerate's quick tour: five lines that make a training loop a distributed one."""
import torch
from accelerate import Accelerator

accelerator = Accelerator(cpu=True)
torch.manual_seed(0)
inputs = torch.randn(64, 4)
data = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(inputs, inputs.sum(1, keepdim=True)), batch_size=8)
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
model, optimizer, data = accelerator.prepare(model, optimizer, data)

for _ in range(10):
    for batch, targets in data:
        optimizer.zero_grad()
        loss = torch.nn.functional.mse_loss(model(batch), targets)
        accelerator.backward(loss)
        optimizer.step()

losses = accelerator.gather(loss.detach().reshape(1))
print(f"process {accelerator.process_index} of {accelerator.num_processes} learned: {bool((losses < 0.01).all())} {len(data)} batches", flush=True)

# Without these lines a thread of Gloo may still hold the last tensors when the interpreter ends, and PyTorch aborts the process.
accelerator.wait_for_everyone()
torch.distributed.destroy_process_group()
