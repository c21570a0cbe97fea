#!/usr/bin/env bash
# Usage: test/e2e/laptop/install_tutorial.sh VLLM_DIR
#
# Installs vLLM for CPUs and a model with two layers, and downloads the wheels of TRL to
# VLLM_DIR/trl-wheels. The wheels omit PyTorch, because the tutorial's nodes share vLLM's copy.
set -euo pipefail
dir=$1

"$(dirname "$0")/../serve/engines/install.sh" vllm "$dir"
[ ! -e "$dir/trl-wheels/complete" ] || exit 0
echo 'torch; sys_platform == "never"' >"$dir/without-torch.txt"
echo trl | UV_SYSTEM_CERTS=1 "$dir/bin/uv" pip compile -q -p "$dir" --override "$dir/without-torch.txt" - -o "$dir/trl.txt"
"$dir/bin/pip" download -q --disable-pip-version-check --no-deps --only-binary=:all: -d "$dir/trl-wheels" -r "$dir/trl.txt"
touch "$dir/trl-wheels/complete"
