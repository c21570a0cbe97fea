"""llama.cpp's HTTP server by the flags of its own llama-server.

deploy/jobs/engines.sh installs llama.cpp as a Python library that holds the whole server. This file
starts it, so that job files are written as for llama-server itself, which may take its place.
While the model is loaded /health answers 503. On SIGTERM it ends at once and cuts its answers, as
llama-server does: whoever stops it lets it finish first.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys

import xllamacpp

POOLING = {word.name.removeprefix("LLAMA_POOLING_TYPE_").lower(): word for word in xllamacpp.llama_pooling_type}


def flags() -> argparse.ArgumentParser:
    p = argparse.ArgumentParser(prog="llama-server", description="Serve a GGUF model by llama.cpp.", allow_abbrev=False)
    p.add_argument("-m", "--model", required=True, help="model weights file in GGUF format")
    p.add_argument("-a", "--alias", default="", help="comma-separated model names to use in responses")
    p.add_argument("--host", default="127.0.0.1", help="address to listen on")
    p.add_argument("--port", type=int, default=8080)
    p.add_argument("-t", "--threads", type=int, default=-1, help="number of CPU threads; -1 uses one per core")
    p.add_argument("-c", "--ctx-size", type=int, default=0, help="total context size in tokens across all slots; 0 uses the model's value")
    p.add_argument("-np", "--parallel", type=int, default=4, help="number of slots (concurrent requests)")
    p.add_argument("-b", "--batch-size", type=int, default=2048)
    p.add_argument("-ub", "--ubatch-size", type=int, default=512)
    p.add_argument("-ngl", "--gpu-layers", "--n-gpu-layers", type=int, default=-1, help="number of layers to put on the GPU; -1 uses as many as fit")
    p.add_argument("--embedding", "--embeddings", action="store_true", help="also serve /v1/embeddings")
    p.add_argument("--pooling", choices=sorted(POOLING), default="unspecified", help="pooling method for embeddings")
    p.add_argument("--metrics", action="store_true", help="serve Prometheus metrics at /metrics")
    p.add_argument("--api-key", default="", help="comma-separated API keys, one of which a request must have")
    return p


def params(a: argparse.Namespace) -> xllamacpp.CommonParams:
    p = xllamacpp.CommonParams()
    p.model.path = a.model
    p.model_alias = {name for name in a.alias.split(",") if name}
    p.hostnames, p.port = [a.host], a.port
    p.cpuparams.n_threads = p.cpuparams_batch.n_threads = a.threads
    p.n_ctx, p.n_parallel, p.n_batch, p.n_ubatch, p.n_gpu_layers = a.ctx_size, a.parallel, a.batch_size, a.ubatch_size, a.gpu_layers
    p.embedding, p.pooling_type = a.embedding, POOLING[a.pooling]
    p.endpoint_metrics = a.metrics
    p.api_keys = [key for key in a.api_key.split(",") if key]
    return p


def main() -> int:
    a = flags().parse_args()
    if not os.path.isfile(a.model):
        print(f"llama-server: the model file {a.model} does not exist", file=sys.stderr)
        return 1
    try:
        server = xllamacpp.Server(params(a))  # returns once the model is loaded
    except RuntimeError as err:
        print(f"llama-server: {err}", file=sys.stderr)
        return 1
    print(f"llama-server: ready at {server.listening_address}", flush=True)
    for stop in (signal.SIGTERM, signal.SIGINT):  # the library's handlers would leave this process behind
        signal.signal(stop, lambda *_: os._exit(0))
    while True:
        signal.pause()


if __name__ == "__main__":
    sys.exit(main())
