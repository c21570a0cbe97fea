"""Queries a model with the official client that the first argument names: openai or anthropic.

The script prints a complete answer and a streamed answer. It then starts a long stream, prints
"streaming", and prints how the stream ended.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import Any

import anthropic
import openai

MODEL, URL, KEY = "smollm2", os.environ["GATEWAY"], os.environ["API_KEY"]
QUESTION: Any = [{"role": "user", "content": "What is the capital of Japan?"}]
GREEDY = {"temperature": 0}


def openai_answer() -> str:
    client = openai.OpenAI(base_url=URL + "/v1", api_key=KEY, max_retries=0)
    return str(client.chat.completions.create(model=MODEL, messages=QUESTION, max_tokens=30, extra_body=GREEDY).choices[0].message.content)


def openai_stream(max_tokens: int, options: dict[str, Any]) -> Iterator[str]:
    client = openai.OpenAI(base_url=URL + "/v1", api_key=KEY, max_retries=0)
    for chunk in client.chat.completions.create(model=MODEL, messages=QUESTION, max_tokens=max_tokens, stream=True, extra_body=options):
        yield "".join(choice.delta.content or "" for choice in chunk.choices)


def anthropic_answer() -> str:
    client = anthropic.Anthropic(base_url=URL, api_key=KEY, max_retries=0)
    return str(client.messages.create(model=MODEL, messages=QUESTION, max_tokens=30, extra_body=GREEDY).content[0].text)


def anthropic_stream(max_tokens: int, options: dict[str, Any]) -> Iterator[str]:
    client = anthropic.Anthropic(base_url=URL, api_key=KEY, max_retries=0)
    with client.messages.stream(model=MODEL, messages=QUESTION, max_tokens=max_tokens, extra_body=options) as stream:
        yield from stream.text_stream


def main() -> None:
    answer, stream = {"openai": (openai_answer, openai_stream), "anthropic": (anthropic_answer, anthropic_stream)}[sys.argv[1]]
    print(repr(answer()))
    print(repr("".join(stream(30, GREEDY))))
    try:
        for n, _ in enumerate(stream(7000, {})):
            if n == 2:
                print("streaming", flush=True)
    except (openai.APIError, anthropic.APIError) as error:
        print("raised", error)
    else:
        print("ended without an error")


main()
