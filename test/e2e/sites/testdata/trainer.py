"""Trains a tiny GPT-2 with the Trainer. Rank 0 prints a record at the end. With an argument, the run starts from step 12."""

import hashlib
import json
import sys

import torch
import transformers

import llmos.transformers

torch.set_num_threads(1)
torch.manual_seed(0)
model = transformers.GPT2LMHeadModel(transformers.GPT2Config(vocab_size=64, n_positions=16, n_embd=32, n_layer=1, n_head=2))
data = [{"input_ids": tokens, "labels": tokens} for tokens in torch.randint(64, (512, 16))]
batches = hashlib.sha256()


def collate(rows):
    batch = transformers.default_data_collator(rows)
    batches.update(batch["input_ids"].numpy().tobytes())
    return batch


checkpoint = None
if sys.argv[1:]:
    transformers.Trainer(model, transformers.TrainingArguments("first", max_steps=12, use_cpu=True, report_to=[]), collate, data).train()
    checkpoint = "first/checkpoint-12"
arguments = transformers.TrainingArguments("out", max_steps=23, use_cpu=True, ddp_backend="gloo", save_strategy="no", report_to=[])
callback = llmos.transformers.sites_callback(every=5)
trainer = transformers.Trainer(model, arguments, collate, data, callbacks=[callback])
trainer.train(resume_from_checkpoint=checkpoint)
digest = hashlib.sha256(b"".join(parameter.detach().numpy().tobytes() for parameter in model.parameters())).hexdigest()
if llmos.rank() == 0:
    sites = callback._sites
    fields = {"round": sites.round, "members": sites.members, "step": trainer.state.global_step, "batches": batches.hexdigest()}
    print("\nrecord", json.dumps({"digest": digest, **fields}), flush=True)
