"""The task of the GRPO example: reverse three digits. The answer to the prompt 314= is 413."""

import random

ANSWER_TOKENS = 3


def make_prompt(rng: random.Random) -> str:
    return f"{rng.randrange(1000):03d}="


def reward(prompt: str, completion: str) -> float:
    """Returns the fraction of the answer's digits that the completion has in the right position."""
    answer = prompt.removesuffix("=")[::-1]
    return sum(got == want for got, want in zip(completion, answer)) / len(answer)
