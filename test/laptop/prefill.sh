#!/usr/bin/env bash
# Usage: test/laptop/prefill.sh DIR
#
# Downloads the wheels and the model that the laptop quickstart uses into DIR (3.3 GB), and the
# common build backends. The tests serve them from DIR, because their network namespaces reach no registry.
set -euo pipefail
dir=$1

mkdir -p "$dir"
if [ ! -e "$dir/complete" ]; then
  /usr/bin/python3 -m venv "$dir/tools"
  "$dir/tools/bin/pip" install -q huggingface_hub
  "$dir/tools/bin/pip" download -q --only-binary=:all: -d "$dir/wheels" torch transformers
  "$dir/tools/bin/python" - "$dir/model" <<'PYTHON'
import sys

from huggingface_hub import snapshot_download

snapshot_download("HuggingFaceTB/SmolLM2-135M-Instruct", local_dir=sys.argv[1],
                  allow_patterns=["*.safetensors", "config.json", "generation_config.json", "tokenizer*.json"])
PYTHON
  rm -rf "$dir/tools" "$dir/model/.cache"
  touch "$dir/complete"
fi

if [ ! -e "$dir/backends/complete" ]; then
  /usr/bin/python3 -m venv "$dir/tools"
  "$dir/tools/bin/pip" download -q --only-binary=:all: -d "$dir/backends" setuptools setuptools-scm wheel hatchling hatch-vcs editables \
    flit_core poetry-core pdm-backend uv-dynamic-versioning uv
  rm -rf "$dir/tools"
  touch "$dir/backends/complete"
fi
