#!/bin/sh
# Installs conda-forge's llama.cpp in DIR/engine, and its clients in DIR/clients, for make e2e-llama.
set -eu
dir=$1
[ -x "$dir/engine/bin/llama-server" ] || micromamba create -y -q -p "$dir/engine" -c conda-forge 'llama.cpp=*=cpu*'
if [ ! -x "$dir/clients/bin/lm-eval" ]; then
  python3 -m venv "$dir/clients"
  "$dir/clients/bin/python" -m pip install -q --disable-pip-version-check anthropic openai 'lm-eval[api]'
fi
