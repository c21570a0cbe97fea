"""Asks a model by OpenAI's client for Python, as anybody would, and prints what came as JSON.

The client finds the door and the key in OPENAI_BASE_URL and OPENAI_API_KEY.
"""

from __future__ import annotations

import json
import math
import sys

import openai

MODEL = "smollm2"
QUESTIONS = ["What is the capital of Japan?", "What is the capital of France?"]
TEXTS = ["A cat sleeps on the sofa.", "A kitten naps on the couch.", "Interest rates rose in May."]


def near(a, b):
    return sum(x * y for x, y in zip(a, b)) / math.hypot(*a) / math.hypot(*b)


def main() -> None:
    client = openai.OpenAI(max_retries=0)

    def ask(question, **more):
        return client.chat.completions.create(model=MODEL, messages=[{"role": "user", "content": question}], temperature=0, max_tokens=30, **more)

    answers = [ask(q) for q in QUESTIONS]
    pieces = [c.choices[0].delta.content or "" for c in ask(QUESTIONS[0], stream=True) if c.choices]
    vectors = [e.embedding for e in client.embeddings.create(model=MODEL, input=TEXTS).data]
    try:
        client.chat.completions.create(model="no-such-model", messages=[{"role": "user", "content": "Hello"}])
        unknown = ""
    except openai.NotFoundError as err:
        unknown = err.message
    json.dump({
        "models": [m.id for m in client.models.list()],
        "answers": [a.choices[0].message.content for a in answers],
        "tokens": [a.usage.completion_tokens for a in answers],
        "streamed": "".join(pieces),
        "pieces": len([p for p in pieces if p]),
        "alike": near(vectors[0], vectors[1]),
        "unlike": near(vectors[0], vectors[2]),
        "unknown": unknown,
    }, sys.stdout)


main()
