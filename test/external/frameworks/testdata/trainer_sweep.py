"""One run of a sweep with the Trainer. The evaluation data contradicts the training data, so the first checkpoint is the best."""

import os
from typing import Dict, List

import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainingArguments, set_seed


def sequences(count: int, stride: int) -> List[Dict[str, torch.Tensor]]:
    rows = [(first + stride * torch.arange(16)) % 100 for first in range(count)]
    return [{"input_ids": row, "labels": row} for row in rows]


set_seed(0)
model = GPT2LMHeadModel(GPT2Config(vocab_size=100, n_positions=16, n_embd=32, n_layer=1, n_head=2))
args = TrainingArguments(
    output_dir="saves",
    max_steps=30,
    save_steps=10,
    eval_strategy="steps",
    eval_steps=10,
    # The Trainer then records a best checkpoint even if it does not load that checkpoint.
    metric_for_best_model="loss",
    load_best_model_at_end=os.environ["LLMOS_PARAM_LOAD"] == "yes",
    learning_rate=0.01,
    use_cpu=True,
    report_to=[],
)
trainer = Trainer(model=model, args=args, train_dataset=sequences(1000, 1), eval_dataset=sequences(16, -7))
trainer.train()
trainer.save_model("out")
