"""Trains a tiny GPT-2 with the Hugging Face Trainer, and loads the best checkpoint at the end."""

import os

import harness
import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments, set_seed
from transformers.trainer_utils import get_last_checkpoint


def sequences(count, stride):
    rows = [(first + stride * torch.arange(16)) % 100 for first in range(count)]
    return [{"input_ids": row, "labels": row} for row in rows]


class Harness(TrainerCallback):
    def on_train_begin(self, args, state, control, **kwargs):
        harness.report("start", state.global_step)
        # The ranks draw different dropout masks, so each rank needs its own saved random state.
        torch.manual_seed(1 + args.process_index)

    def on_log(self, args, state, control, logs, **kwargs):
        if "loss" in logs:
            harness.report(f"loss at step {state.global_step}", logs["loss"])

    def on_step_end(self, args, state, control, **kwargs):
        harness.report_entries(state.global_step, "out")
        harness.end_step(state.global_step)
        if state.global_step == harness.STEPS:
            harness.report("final weights", harness.digest(model.state_dict()))
        if harness.should_kill(state.global_step):
            # The weights fit in this size, and the optimizer state does not.
            harness.kill_at_file_size(harness.weight_bytes(model) * 3 // 2)


set_seed(0)
model = GPT2LMHeadModel(GPT2Config(vocab_size=100, n_positions=16, n_embd=32, n_layer=1, n_head=2, resid_pdrop=0.2, bos_token_id=0, eos_token_id=0))
args = TrainingArguments(
    output_dir="out",
    max_steps=harness.STEPS,
    save_steps=harness.SAVE_STEPS,
    save_total_limit=3,
    load_best_model_at_end=True,
    eval_strategy="steps",
    eval_steps=harness.SAVE_STEPS,
    logging_steps=1,
    learning_rate=0.01,
    use_cpu=True,
    report_to=[],
    disable_tqdm=True,
)
# The evaluation data contradicts the training data, so the first checkpoint is the best.
trainer = Trainer(model=model, args=args, train_dataset=sequences(1000, 1), eval_dataset=sequences(16, -7), callbacks=[Harness()])
trainer.train(resume_from_checkpoint=get_last_checkpoint("out") if os.path.isdir("out") else None)

# Without save_on_each_node, the Trainer promises the best weights only to rank 0.
if trainer.is_world_process_zero():
    harness.report("best checkpoint", os.path.relpath(trainer.state.best_model_checkpoint))
    harness.report("best weights", harness.digest(model.state_dict()))
torch.distributed.barrier()
torch.distributed.destroy_process_group()
