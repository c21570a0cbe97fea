"""Writes model/, adapter/ and reference.json into a directory.

The model is the first two layers of SmolLM2-135M-Instruct, and the adapter has random weights. reference.json has the
greedy answers that transformers and peft compute for both, with which the tests compare the engines' answers.
"""

import json
import sys
from pathlib import Path

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer

SOURCE = "HuggingFaceTB/SmolLM2-135M-Instruct"
directory = Path(sys.argv[1])
tokenizer = AutoTokenizer.from_pretrained(SOURCE)
prompts = {"text": "Hi", "chat": tokenizer.apply_chat_template([{"role": "user", "content": "Hi"}], add_generation_prompt=True, tokenize=False)}


def answers(model):
    result = {}
    for kind, prompt in prompts.items():
        ids = tokenizer(prompt, return_tensors="pt").input_ids
        new = model.generate(input_ids=ids, max_new_tokens=3, do_sample=False)[0, ids.shape[1] :]
        result[kind] = json.dumps(tokenizer.decode(new), ensure_ascii=False)
        result[kind + " IDs"] = json.dumps(new.tolist(), separators=(",", ":"))
    return result


torch.manual_seed(1)
base = AutoModelForCausalLM.from_pretrained(SOURCE, dtype=torch.float32, num_hidden_layers=2)
base.save_pretrained(directory / "model")
tokenizer.save_pretrained(directory / "model")
reference = {"m": answers(base)}
tuned = get_peft_model(base, LoraConfig(r=8, lora_alpha=256, target_modules=["q_proj", "k_proj", "v_proj", "o_proj"], init_lora_weights=False))
tuned.save_pretrained(directory / "adapter")
reference["tuned"] = answers(tuned)
(directory / "reference.json").write_text(json.dumps(reference))
