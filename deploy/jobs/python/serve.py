"""Serves a model of your own by HTTP, with Python's standard library alone.

    python serve.py search.py --port 8000

The file defines load(), which returns the model, and predict(model, inputs), which answers a list of
requests by a list as long; a ValueError in it refuses one of them. Requests that come together are
handed over together, so that a GPU works on all of them at once.

    POST /predict    the request is one JSON value, and so is the answer
    GET  /health     503 until the model is loaded
    GET  /metrics    for Prometheus

On SIGTERM it finishes what it has taken, and ends.
"""

from __future__ import annotations

import argparse
import importlib
import json
import queue
import signal
import sys
import threading
import time
from concurrent.futures import Future
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import ModuleType
from typing import Any

BODY_MAX = 64 << 20  # bytes of a request
WAITING_MAX = 1024   # requests; more are told to come again


class Batcher:
    """Hands requests to the model, as many at a time as have come and as it takes."""

    def __init__(self, module: ModuleType, most: int, wait: float) -> None:
        self.module, self.most, self.wait = module, most, wait
        self.waiting: queue.Queue[tuple[Any, Future[Any]]] = queue.Queue(WAITING_MAX)
        self.loaded = threading.Event()
        self.working = threading.Condition()
        self.taken = 0  # requests without a whole answer yet; under working
        self.running = self.answered = self.failed = self.batches = 0

    def run(self) -> None:
        model = self.module.load()
        self.loaded.set()
        print("serve: the model is loaded", flush=True)
        while True:
            batch = self.gather()
            self.running, self.batches = len(batch), self.batches + 1
            try:
                answers = self.module.predict(model, [value for value, _ in batch])
                if len(answers) != len(batch):
                    raise ValueError(f"predict returned {len(answers)} results for {len(batch)} requests")
                for (_, future), answer in zip(batch, answers):
                    future.set_exception(answer) if isinstance(answer, Exception) else future.set_result(answer)
                self.answered += len(batch)
            except Exception as err:  # of the model: its requests fail, and it goes on
                self.failed += len(batch)
                for _, future in batch:
                    if not future.done():
                        future.set_exception(err)
            self.running = 0

    def gather(self) -> list[tuple[Any, Future[Any]]]:
        batch = [self.waiting.get()]
        until = time.monotonic() + self.wait
        while len(batch) < self.most:
            try:
                batch.append(self.waiting.get(timeout=max(0.0, until - time.monotonic())))
            except queue.Empty:
                break
        return batch

    def metrics(self) -> str:
        values = {"requests_running": self.running, "requests_waiting": self.waiting.qsize(),
                  "requests_answered_total": self.answered, "requests_failed_total": self.failed, "batches_total": self.batches}
        return "".join(f"# TYPE serve_{k} {'counter' if k.endswith('_total') else 'gauge'}\nserve_{k} {v}\n" for k, v in values.items())


def handler(batcher: Batcher) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            if self.path == "/health":
                self.answer(*((200, {"status": "ok"}) if batcher.loaded.is_set() else (503, {"status": "loading"})))
            elif self.path == "/metrics":
                self.reply(200, "text/plain; version=0.0.4", batcher.metrics().encode())
            else:
                self.answer(404, {"error": "not found; the endpoints are POST /predict, GET /health and GET /metrics"})

        def do_POST(self) -> None:
            with batcher.working:
                batcher.taken += 1
            try:
                self.take()
            finally:
                with batcher.working:
                    batcher.taken -= 1
                    batcher.working.notify_all()

        def take(self) -> None:
            size = self.headers.get("Content-Length", "")
            if not size.isdecimal() or int(size) > BODY_MAX:
                self.close_connection = True
                self.answer(411 if not size else 413, {"error": f"send a body of at most {BODY_MAX} bytes, with its Content-Length"})
                return
            body = self.rfile.read(int(size))
            if self.path != "/predict":
                self.answer(404, {"error": "not found; send requests to POST /predict"})
                return
            try:
                value = json.loads(body)
            except ValueError as err:
                self.answer(400, {"error": f"the request is not JSON: {err}"})
                return
            future: Future[Any] = Future()
            try:
                batcher.waiting.put_nowait((value, future))
            except queue.Full:
                self.answer(503, {"error": f"the request queue is full ({WAITING_MAX} requests)"})
                return
            try:
                self.answer(200, future.result())
            except ValueError as err:
                self.answer(400, {"error": str(err)})
            except Exception as err:
                self.answer(500, {"error": f"{type(err).__name__}: {err}"})

        def answer(self, status: int, value: Any) -> None:
            self.reply(status, "application/json", json.dumps(value).encode())

        def reply(self, status: int, kind: str, body: bytes) -> None:
            self.send_response(status)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
            """Says nothing: /metrics counts requests."""

    return Handler


class Server(ThreadingHTTPServer):
    request_queue_size = 128
    daemon_threads = True  # a connection that is kept open for later requests holds up nobody


def load_module(path: Path) -> ModuleType:
    sys.path.insert(0, str(path.parent))
    return importlib.import_module(path.stem)


def main() -> int:
    p = argparse.ArgumentParser(prog="serve.py", description="Serve a custom model over HTTP.")
    p.add_argument("model", type=Path, help="Python file with load() and predict(model, inputs)")
    p.add_argument("--host", default="127.0.0.1")
    p.add_argument("--port", type=int, default=8000)
    p.add_argument("--batch", type=int, default=16, help="maximum number of requests in a batch")
    p.add_argument("--wait", type=float, default=0.002, help="seconds to wait for more requests to fill a batch")
    a = p.parse_args()
    batcher = Batcher(load_module(a.model), a.batch, a.wait)
    server = Server((a.host, a.port), handler(batcher))

    def stop(*_: Any) -> None:
        threading.Thread(target=server.shutdown).start()

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)

    def work() -> None:
        try:
            batcher.run()
        except BaseException as err:
            print(f"serve: cannot load the model: {type(err).__name__}: {err}", file=sys.stderr, flush=True)
            broken.append(err)
            server.shutdown()

    broken: list[BaseException] = []
    threading.Thread(target=work, daemon=True).start()
    server.serve_forever(poll_interval=0.1)
    server.server_close()
    with batcher.working:
        batcher.working.wait_for(lambda: broken or batcher.taken == 0)
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
