"""Serves the model in $LLMOS_WEIGHTS on CPUs, with a subset of the OpenAI completions API.

    GET  /health          returns status 200; the port opens after the model has loaded
    POST /v1/completions  reads prompt (text or token IDs), n, max_tokens and temperature
    POST /reload          loads new weights; llmos sends this request for each version
"""

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer


class Engine:
    """Runs one request or one reload at a time, so that no completion mixes two versions."""

    def __init__(self, path: str) -> None:
        self.lock = threading.Lock()
        self.tokenizer = AutoTokenizer.from_pretrained(path)
        self.model = AutoModelForCausalLM.from_pretrained(path)

    def reload(self, request: dict[str, Any]) -> dict[str, Any]:
        with self.lock:
            self.model = AutoModelForCausalLM.from_pretrained(os.environ["LLMOS_WEIGHTS"])
        print(f"Loaded version {request['version']}", flush=True)
        return {}

    def complete(self, request: dict[str, Any]) -> dict[str, Any]:
        prompt = request["prompt"]
        with self.lock:
            prompt_ids = torch.tensor([self.tokenizer.encode(prompt) if isinstance(prompt, str) else prompt])
            temperature = float(request.get("temperature", 1))
            # top_k=0 turns off the default limit of 50 candidate tokens.
            sampling = {"do_sample": True, "temperature": temperature, "top_k": 0, "top_p": 1.0} if temperature > 0 else {"do_sample": False}
            sequences = self.model.generate(
                prompt_ids,
                attention_mask=torch.ones_like(prompt_ids),
                max_new_tokens=request.get("max_tokens", 16),
                num_return_sequences=request.get("n", 1),
                pad_token_id=self.tokenizer.eos_token_id,
                **sampling,
            )
            prompt_tokens = prompt_ids.shape[1]
            choices = [self.choice(index, ids) for index, ids in enumerate(sequences[:, prompt_tokens:].tolist())]
        completion_tokens = sum(len(choice["token_ids"]) for choice in choices)
        usage = {"prompt_tokens": prompt_tokens, "completion_tokens": completion_tokens, "total_tokens": prompt_tokens + completion_tokens}
        return {"object": "text_completion", "model": request.get("model"), "choices": choices, "usage": usage}

    def choice(self, index: int, token_ids: list[int]) -> dict[str, Any]:
        """Returns one completion, without the padding that follows its end token."""
        finish_reason = "length"
        if self.tokenizer.eos_token_id in token_ids:
            token_ids = token_ids[: token_ids.index(self.tokenizer.eos_token_id) + 1]
            finish_reason = "stop"
        text = self.tokenizer.decode(token_ids, skip_special_tokens=True)
        return {"index": index, "text": text, "token_ids": token_ids, "finish_reason": finish_reason}


class Server(ThreadingHTTPServer):
    request_queue_size = 128  # the default of 5 drops connections during a burst

    def __init__(self, port: int, engine: Engine) -> None:
        super().__init__((os.environ.get("LLMOS_HOST", "127.0.0.1"), port), Handler)
        self.routes = {"/v1/completions": engine.complete, "/reload": engine.reload}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def do_GET(self) -> None:
        self.respond(200 if self.path == "/health" else 404, {})

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        route = self.server.routes.get(self.path)
        if route is None:
            self.respond(404, {"error": {"message": f"unknown path {self.path}"}})
            return
        try:
            answer = route(json.loads(body))
        except (LookupError, TypeError, ValueError) as error:
            self.respond(400, {"error": {"message": repr(error)}})
        except (OSError, RuntimeError) as error:
            self.respond(500, {"error": {"message": repr(error)}})
        else:
            self.respond(200, answer)

    def respond(self, status: int, answer: dict[str, Any]) -> None:
        body = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: object = "-", size: object = "-") -> None:
        """Omits the log line for each request."""


def main() -> None:
    torch.seed()  # each replica must draw different samples
    Server(int(os.environ["LLMOS_PORT_HTTP"]), Engine(os.environ["LLMOS_WEIGHTS"])).serve_forever()


if __name__ == "__main__":
    main()
