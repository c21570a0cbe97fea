"""Trains a language model with GRPO on samples from the job's rollout service.

GRPO (Shao et al., 2024, arXiv:2402.03300) samples a group of completions for each prompt, and makes
the completions that score above their group's mean more likely. This trainer updates the model once
per batch, so the probability ratio is always 1 and needs no clipping. The loss has no KL penalty,
because the base model is random.
"""

import argparse
import os
import random
import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import task
import torch
from rollout_client import Sample, sample_group
from transformers import AutoModelForCausalLM, AutoTokenizer, PreTrainedModel

IGNORED = -100  # the label of a token that does not count in the loss
CONCURRENT_REQUESTS = 8
KEPT_SAVES = 3


def grpo_loss(model: PreTrainedModel, prompt_ids: list[list[int]], groups: list[list[Sample]], rewards: torch.Tensor) -> torch.Tensor:
    """Returns the policy gradient loss. rewards has one row for each group."""
    advantages = (rewards - rewards.mean(dim=1, keepdim=True)) / (rewards.std(dim=1, keepdim=True) + 1e-4)

    pairs = [(prompt, sample.token_ids) for prompt, group in zip(prompt_ids, groups) for sample in group]
    pad = partial(torch.nn.utils.rnn.pad_sequence, batch_first=True)
    tokens = pad([torch.tensor(prompt + completion) for prompt, completion in pairs])
    labels = pad([torch.tensor([IGNORED] * len(prompt) + completion) for prompt, completion in pairs], padding_value=IGNORED)

    # The logits at each position predict the next token.
    logits = model(tokens[:, :-1]).logits
    log_probs = -torch.nn.functional.cross_entropy(logits.transpose(1, 2), labels[:, 1:], ignore_index=IGNORED, reduction="none")
    return -(advantages.reshape(-1, 1) * log_probs).sum() / (labels != IGNORED).sum()


def save(model: PreTrainedModel, optimizer: torch.optim.Optimizer, step: int) -> None:
    """Saves a checkpoint. After the rename, llmos sends the model to the replicas as version step."""
    directory = Path(os.environ["LLMOS_CHECKPOINT_DIR"])
    unfinished = directory / f"step-{step}.tmp"
    model.save_pretrained(unfinished)
    torch.save(optimizer.state_dict(), unfinished / "optimizer.pt")
    unfinished.rename(directory / f"step-{step}")
    shutil.rmtree(directory / f"step-{step - KEPT_SAVES}", ignore_errors=True)


def main() -> None:
    parser = argparse.ArgumentParser(description="Train a model with GRPO on samples from the rollout service.")
    parser.add_argument("base", help="directory of the base model and its tokenizer")
    parser.add_argument("--steps", type=int, default=80)
    parser.add_argument("--prompts", type=int, default=32, help="number of prompts per step")
    parser.add_argument("--group-size", type=int, default=16, help="number of completions per prompt")
    parser.add_argument("--learning-rate", type=float, default=1e-3)
    args = parser.parse_args()

    resume = os.environ.get("LLMOS_RESUME")
    tokenizer = AutoTokenizer.from_pretrained(args.base)
    model = AutoModelForCausalLM.from_pretrained(resume or args.base)
    optimizer = torch.optim.Adam(model.parameters(), lr=args.learning_rate)
    saved_step = 0
    if resume:
        optimizer.load_state_dict(torch.load(Path(resume) / "optimizer.pt"))
        saved_step = int(os.environ["LLMOS_RESUME_STEP"])
        print(f"Resuming from step {saved_step}", flush=True)

    for step in range(saved_step + 1, args.steps + 1):
        rng = random.Random(step)
        prompts = [task.make_prompt(rng) for _ in range(args.prompts)]
        prompt_ids = [tokenizer.encode(prompt) for prompt in prompts]

        # Version step - 1 has the trainer's current weights, so the samples are on-policy.
        request = partial(sample_group, size=args.group_size, max_tokens=task.ANSWER_TOKENS, version=step - 1)
        with ThreadPoolExecutor(CONCURRENT_REQUESTS) as pool:
            groups = list(pool.map(request, prompt_ids))
        rewards = torch.tensor([[task.reward(prompt, sample.text) for sample in group] for prompt, group in zip(prompts, groups)])

        optimizer.zero_grad()
        grpo_loss(model, prompt_ids, groups, rewards).backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        save(model, optimizer, step)

        off_policy = sum(sample.version != step - 1 for group in groups for sample in group)
        print(f"@llmos step={step} steps={args.steps} reward={rewards.mean():.3f} off_policy={off_policy}", flush=True)


if __name__ == "__main__":
    main()
