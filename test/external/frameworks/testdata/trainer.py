"""The Trainer of Transformers with a GPT-2 of no size, as its page on checkpoints has it: it goes on from the newest."""
import os
import signal

import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments
from transformers.trainer_utils import get_last_checkpoint


class Counting(torch.utils.data.Dataset):
    def __len__(self):
        return 400

    def __getitem__(self, i):
        numbers = torch.arange(i, i + 16) % 100
        return {"input_ids": numbers, "labels": numbers}


class Lost(TrainerCallback):
    """The host goes while the first attempt trains."""

    def on_step_end(self, args, state, control, **kwargs):
        if state.global_step == 25 and last is None:
            os.kill(os.getpid(), signal.SIGKILL)


model = GPT2LMHeadModel(GPT2Config(vocab_size=100, n_positions=16, n_embd=16, n_layer=1, n_head=2))
args = TrainingArguments(output_dir="out", max_steps=40, save_steps=10, report_to=[], use_cpu=True, disable_tqdm=True)
trainer = Trainer(model=model, args=args, train_dataset=Counting(), callbacks=[Lost()])
last = get_last_checkpoint("out") if os.path.isdir("out") else None
trainer.train(resume_from_checkpoint=last)
print(f"went on from {last} to step {trainer.state.global_step}", flush=True)
