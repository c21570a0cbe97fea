"""Goes through every call of OpenAI's client for Python that an engine can answer, and prints what came as JSON, by the call's name.

The client finds the door and the key in OPENAI_BASE_URL and OPENAI_API_KEY. every.mjs does the same by the one for Node.
"""

from __future__ import annotations

import io
import json
import os
import sys
import time

import openai

MODEL = "org/scribe"
client = openai.OpenAI()
said: dict[str, object] = {}


def note(name, call):
    """Keeps what a call gives, or how it fails."""
    try:
        said[name] = call()
    except Exception as err:  # every kind of failure is an answer here
        said[name] = f"{type(err).__name__}: {err}"


def messages(text):
    return [{"role": "user", "content": text}]


def chat(text, **more):
    return client.chat.completions.create(model=MODEL, messages=messages(text), **more)


def chats():
    note("chat", lambda: chat("hello").choices[0].message.content)
    note("chat, streamed", lambda: [c.choices[0].delta.content for c in chat("hello", stream=True) if c.choices[0].delta.content])
    note("chat, usage of a stream", lambda: [c.usage.total_tokens for c in chat("hello", stream=True, stream_options={"include_usage": True}) if c.usage])
    tools = [{"type": "function", "function": {"name": "weather", "parameters": {"type": "object", "properties": {"city": {"type": "string"}}}}}]
    note("tools", lambda: (f := chat("hello", tools=tools).choices[0].message.tool_calls[0].function) and [f.name, f.arguments])
    deltas = [c.choices[0].delta for c in chat("hello", tools=tools, stream=True)]
    note("tools, streamed", lambda: [d.tool_calls[0].function.name for d in deltas if d.tool_calls])
    stored = chat("keep this", store=True).id
    note("chat.retrieve", lambda: client.chat.completions.retrieve(stored).choices[0].message.content)
    note("chat.messages", lambda: [m.id for m in client.chat.completions.messages.list(stored)])
    note("chat.update", lambda: client.chat.completions.update(stored, metadata={"a": "b"}).metadata)
    note("chat.delete", lambda: client.chat.completions.delete(stored).deleted)
    note("completions", lambda: client.completions.create(model=MODEL, prompt="Once").choices[0].text)
    note("completions, streamed", lambda: "".join(c.choices[0].text for c in client.completions.create(model=MODEL, prompt="Once", stream=True)))


def responses():
    def respond(text, **more):
        return client.responses.create(model=MODEL, input=text, **more)

    def words(events):
        return "".join(e.delta for e in events if e.type == "response.output_text.delta")

    first = respond("one")
    note("responses", lambda: first.output_text)
    note("responses, streamed", lambda: words(respond("one", stream=True)))
    note("responses, going on", lambda: respond("two", previous_response_id=first.id).output_text)
    note("responses.retrieve", lambda: client.responses.retrieve(first.id).output_text)
    note("responses.retrieve, streamed", lambda: words(client.responses.retrieve(first.id, stream=True)))
    note("responses.input_items", lambda: [i.id for i in client.responses.input_items.list(first.id)])
    note("responses.cancel", lambda: client.responses.cancel(respond("long", background=True).id).status)
    note("responses.delete", lambda: client.responses.delete(first.id) or "")
    note("responses.input_tokens", lambda: client.responses.input_tokens.count(model=MODEL, input="four").input_tokens)


def others():
    note("embeddings", lambda: [e.embedding for e in client.embeddings.create(model=MODEL, input=["a", "bcd"]).data])
    note("embeddings, as numbers", lambda: client.embeddings.create(model=MODEL, input="a", encoding_format="float").data[0].embedding)
    note("models", lambda: [m.id for m in client.models.list()])
    note("models.retrieve", lambda: client.models.retrieve(MODEL).id)
    note("transcriptions", lambda: client.audio.transcriptions.create(model=MODEL, file=("a.wav", b"12345")).text)
    note("translations", lambda: client.audio.translations.create(model=MODEL, file=("a.wav", b"1234567")).text)
    note("speech", lambda: client.audio.speech.create(model=MODEL, voice="alloy", input="hello").read().decode())
    note("images.edit", lambda: client.images.edit(model=MODEL, image=("a.png", b"123"), prompt="a dog").data[0].b64_json)
    note("images", lambda: client.images.generate(model=MODEL, prompt="a cat").data[0].b64_json)
    note("moderations", lambda: client.moderations.create(model=MODEL, input="bad").results[0].flagged)


def files():
    url = "/v1/chat/completions"
    lines = [{"custom_id": n, "method": "POST", "url": url, "body": {"model": MODEL, "messages": messages(n)}} for n in ("one", "wrong", "two")]
    file = client.files.create(file=("in.jsonl", io.BytesIO("\n".join(map(json.dumps, lines)).encode())), purpose="batch")
    note("files.retrieve", lambda: [client.files.retrieve(file.id).filename, file.purpose, file.status])
    note("files.list", lambda: file.id in [f.id for f in client.files.list()])
    note("files.content", lambda: len(client.files.content(file.id).text.splitlines()))

    def ended(batch):
        while batch.status not in ("completed", "failed", "expired", "cancelled"):
            time.sleep(0.1)
            batch = client.batches.retrieve(batch.id)
        return batch

    def create(input_file_id):
        return client.batches.create(input_file_id=input_file_id, endpoint=url, completion_window="24h", metadata={"for": "test"})

    other = openai.OpenAI(base_url=os.environ["LLMOS_OTHER_DOOR"])
    note("files, at another gateway", lambda: [len(other.files.content(file.id).text.splitlines()), file.id in [f.id for f in other.files.list()]])
    batch = ended(other.batches.create(input_file_id=file.id, endpoint=url, completion_window="24h", metadata={"for": "test"}))
    counts = batch.request_counts
    note("batches", lambda: [batch.status, counts.total, counts.completed, counts.failed, batch.metadata["for"]])
    answers = map(json.loads, client.files.content(batch.output_file_id).text.splitlines())
    note("batches, answers", lambda: sorted([a["custom_id"], a["response"]["body"]["choices"][0]["message"]["content"]] for a in answers))
    note("batches, errors", lambda: json.loads(client.files.content(batch.error_file_id).text)["custom_id"])
    note("batches.list", lambda: batch.id in [b.id for b in client.batches.list(limit=1)])
    bad = client.files.create(file=("bad.jsonl", b"{}\n"), purpose="batch")
    note("batches, a bad line", lambda: next((e.line, e.message) for e in ended(create(bad.id)).errors.data))
    note("batches.cancel", lambda: client.batches.cancel(batch.id))
    note("files.delete", lambda: client.files.delete(file.id).deleted)
    note("files.delete, again", lambda: client.files.delete(file.id).deleted)


def failures():
    note("a model that is not there", lambda: client.chat.completions.create(model="none", messages=messages("x")))
    note("a wrong key", lambda: openai.OpenAI(api_key="wrong").models.list())
    note("a wrong request", lambda: chat("wrong"))
    note("busy at first", lambda: chat("busy, says " + sys.argv[1]).choices[0].message.content[:9])
    note("a request's ID", lambda: chat("hello")._request_id[:4])


def azure():
    """The same package has a client that writes addresses as Azure does."""
    other = openai.AzureOpenAI(azure_endpoint=client.base_url.copy_with(path="/").__str__(), api_version="2024-10-21", api_key=client.api_key)
    note("azure", lambda: other.chat.completions.create(model=MODEL, messages=messages("hello")).choices[0].message.content)
    note("azure, embeddings", lambda: other.embeddings.create(model=MODEL, input="a").data[0].embedding)
    note("azure, models", lambda: [m.id for m in other.models.list()])


for part in (chats, responses, others, files, failures, azure):
    part()
json.dump(said, sys.stdout)
