"""Usage: make_versions.py MODEL DIRECTORY

Saves three versions of the model as checkpoints of the running job. Version N is saved when the file DIRECTORY/save-N
appears. Before that, the version's greedy answer to "Hi" is written to DIRECTORY/answer-N.
"""

import os
import sys
import time
from pathlib import Path

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

directory = Path(sys.argv[2])
tokenizer = AutoTokenizer.from_pretrained(sys.argv[1])
model = AutoModelForCausalLM.from_pretrained(sys.argv[1], dtype=torch.float32)
ids = tokenizer("Hi", return_tensors="pt").input_ids
torch.manual_seed(1)
for version in (1, 2, 3):
    with torch.no_grad():
        for parameter in model.parameters():
            parameter += 0.05 * torch.randn_like(parameter)
    new = model.generate(input_ids=ids, max_new_tokens=8, do_sample=False)[0, ids.shape[1] :]
    (directory / f"answer-{version}").write_text(tokenizer.decode(new))
    while not (directory / f"save-{version}").exists():
        time.sleep(0.1)
    save = Path(os.environ["LLMOS_CHECKPOINT_DIR"]) / f"step-{version}"
    model.save_pretrained(f"{save}.tmp")
    os.rename(f"{save}.tmp", save)
