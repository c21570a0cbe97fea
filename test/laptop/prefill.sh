#!/usr/bin/env bash
# Usage: test/laptop/prefill.sh DIR
#
# Downloads the wheels and the model that the laptop quickstart uses into DIR (3.3 GB). The test
# serves them from DIR, because its network namespaces reach no registry.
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
