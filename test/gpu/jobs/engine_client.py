"""Checks an inference engine behind the gateway, as docs/serving/engines.md describes it.

The environment variables GATEWAY_KEY and ENGINE_KEY hold the llmos API key and the engine's own key.
"""

import argparse
import json
import os
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import IO, Any, Optional

from verdicts import Skip, check, end, require

BURST = 200
TIMEOUT = 600
CHAT = "/v1/chat/completions"
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # The keys must not reach a proxy.
Body = dict[str, Any]


def send(url: str, key: str, body: Optional[Body] = None) -> tuple[int, IO[bytes]]:
    headers = {"Content-Type": "application/json", **({"Authorization": "Bearer " + key} if key else {})}
    try:
        return 200, opener.open(urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers), timeout=TIMEOUT)
    except urllib.error.HTTPError as error:
        return error.code, error.fp


def expect(want: int, url: str, key: str, body: Optional[Body] = None) -> IO[bytes]:
    status, response = send(url, key, body)
    if status != want:
        raise RuntimeError(f"status {status} instead of {want}: {response.read(200).decode(errors='replace')}")
    return response


def events(response: IO[bytes]) -> Iterator[Body]:
    for line in response:
        if line.startswith(b"data:") and line[5:].strip() != b"[DONE]":
            yield json.loads(line[5:])


class Client:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.key, self.engine_key = os.environ["GATEWAY_KEY"], os.environ["ENGINE_KEY"]
        self.progress_path = "/slots" if options.engine == "llama.cpp" else "/health_generate"

    def question(self, **fields: object) -> Body:
        return {"model": self.options.model, "max_tokens": 16, "messages": [{"role": "user", "content": "What is the capital of Japan?"}], **fields}

    def post(self, path: str, want: int = 200, **fields: object) -> IO[bytes]:
        return expect(want, self.options.gateway + path, self.key, self.question(**fields))

    def answer(self, **fields: object) -> Body:
        answer = json.load(self.post(CHAT, 200, **fields))
        require(answer["usage"]["completion_tokens"] > 0, "the answer has no tokens")
        return dict(answer["choices"][0])

    def engine_requires_key(self) -> None:
        expect(401, self.options.replica + CHAT, "", self.question())
        expect(200, self.options.replica + CHAT, self.engine_key, self.question()).read()

    def gateway_rejects_engine_key(self) -> None:
        expect(401, self.options.gateway + CHAT, self.engine_key, self.question())

    def progress(self) -> None:
        # vLLM and SGLang do not require the key for this path, but llama.cpp does.
        status, _ = send(self.options.replica + self.progress_path, self.engine_key)
        if status == 404:
            raise Skip("this version of the engine has no such path")
        require(status == 200, f"status {status}")

    def messages_stream(self) -> None:
        if send(self.options.replica + "/v1/messages", self.engine_key, self.question())[0] == 404:
            raise Skip("this version of the engine has no Messages API")
        stream = list(events(self.post("/v1/messages", stream=True)))
        types = [event.get("type") for event in stream]
        require(types[:1] == ["message_start"] and "content_block_delta" in types and types[-1:] == ["message_stop"], f"the events are {types}")
        require(any(e.get("usage", {}).get("output_tokens") for e in stream if e.get("type") == "message_delta"), "the stream reports no output tokens")

    def generation_interval(self, _: int) -> tuple[float, float]:
        """Returns when the first and the last token of a long answer arrived."""
        stream = events(self.post(CHAT, stream=True, max_tokens=1024, ignore_eos=True))
        times = [time.monotonic() for e in stream for choice in e.get("choices", []) if any(v for k, v in choice["delta"].items() if k != "role")]
        require(times, "a stream has no tokens")
        return times[0], times[-1]

    def data_parallel(self) -> None:
        ranks, slots = self.options.ranks, self.options.slots
        if ranks < 2:
            raise Skip("the engine runs with one rank")
        with ThreadPoolExecutor(2 * ranks * slots) as pool:
            intervals = list(pool.map(self.generation_interval, range(2 * ranks * slots)))
        # Only the middle half of each interval counts, so that consecutive answers do not overlap.
        middles = [(first + (last - first) / 4, last - (last - first) / 4) for first, last in intervals]
        peak = max(sum(first <= moment <= last for first, last in middles) for moment, _ in middles)
        require(peak > slots, f"at most {peak} requests ran at once, but {ranks} ranks have {slots} slots each")

    def adapter(self) -> str:
        if not self.options.adapter:
            raise Skip("no adapter is configured; for vLLM and SGLang, set LLMOS_CHECK_ADAPTER")
        return str(self.options.adapter)

    def adapter_is_routed(self) -> None:
        self.answer(model=self.adapter())
        names = [m["id"] for m in json.load(expect(200, self.options.gateway + "/v1/models", self.key))["data"]]
        require(self.adapter() in names, f"/v1/models lists {names}")

    def adapter_is_applied(self) -> None:
        # SGLang answers any unknown name with the base model, so status 200 proves nothing.
        tuned, base = (self.answer(model=name, temperature=0, logprobs=True) for name in (self.adapter(), self.options.model))
        scores = [[token["logprob"] for token in (choice.get("logprobs") or {}).get("content", [])] for choice in (tuned, base)]
        require(tuned["message"] != base["message"] or any(abs(a - b) > 0.05 for a, b in zip(*scores)), "the adapter and the base model give the same answer")

    def burst(self) -> None:
        def problem(_: int) -> str:
            try:
                self.answer(max_tokens=4)
            except Exception as error:
                return str(error) or type(error).__name__
            return ""

        with ThreadPoolExecutor(BURST) as pool:
            problems = [p for p in pool.map(problem, range(BURST)) if p]
        if problems:
            raise RuntimeError(f"{len(problems)} requests failed, the first with {problems[0]}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("engine", "gateway", "replica", "model", "adapter"):
        parser.add_argument("--" + name, required=True)
    for name in ("ranks", "slots"):
        parser.add_argument("--" + name, type=int, required=True)
    client = Client(parser.parse_args())
    check("the model answers through the gateway with an llmos API key", client.answer)
    check("the engine's port requires the engine's API key", client.engine_requires_key)
    check("the gateway rejects the engine's API key", client.gateway_rejects_engine_key)
    check(f"the engine answers {client.progress_path}", client.progress)
    check("a Messages stream is complete and reports its usage", client.messages_stream)
    check("data-parallel ranks run more requests than one rank has slots", client.data_parallel)
    check("the gateway lists and routes the adapter", client.adapter_is_routed)
    check("the adapter changes the answer", client.adapter_is_applied)
    check("an unknown model name gets status 404", lambda: client.post(CHAT, 404, model="no-such-adapter"))
    check(f"a burst of {BURST} requests succeeds", client.burst)
    end()


if __name__ == "__main__":
    main()
