"""Asks by LangChain's clients for OpenAI, and prints what came as JSON, by the call's name."""

from __future__ import annotations

import json
import sys

from langchain_core.tools import tool
from langchain_openai import ChatOpenAI, OpenAIEmbeddings

MODEL = "org/scribe"


@tool
def weather(city: str) -> str:
    """Tells the weather."""
    return city


chat = ChatOpenAI(model=MODEL)
embeddings = OpenAIEmbeddings(model=MODEL, check_embedding_ctx_length=False)  # else it sends the numbers of OpenAI's own tokens
json.dump({
    "invoke": chat.invoke("hello").content,
    "stream": "".join(c.content for c in chat.stream("hello")),
    "usage": chat.invoke("hello").usage_metadata["total_tokens"],
    "batch": [a.content for a in chat.batch(["a", "b"])],
    "tools": [[c["name"], c["args"]] for c in chat.bind_tools([weather]).invoke("hello").tool_calls],
    "responses": ChatOpenAI(model=MODEL, use_responses_api=True).invoke([("user", "hello")]).text[:9],
    "embeddings": embeddings.embed_documents(["a", "bcd"]),
}, sys.stdout)
