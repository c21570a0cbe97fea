#!/usr/bin/env bash
# Usage: test/e2e/laptop/prefill.sh DIR
#
# Downloads the wheels of PyTorch and Transformers into DIR (3 GB), and the
# common build backends. The tests serve them from DIR, because their network namespaces reach no registry.
set -euo pipefail
dir=$1

mkdir -p "$dir"
if [ ! -e "$dir/complete" ]; then
  /usr/bin/python3 -m venv "$dir/tools"
  "$dir/tools/bin/pip" download -q --only-binary=:all: -d "$dir/wheels" torch transformers
  rm -rf "$dir/tools"
  touch "$dir/complete"
fi

if [ ! -e "$dir/backends/complete" ]; then
  /usr/bin/python3 -m venv "$dir/tools"
  "$dir/tools/bin/pip" download -q --only-binary=:all: -d "$dir/backends" setuptools setuptools-scm wheel hatchling hatch-vcs editables \
    flit_core poetry-core pdm-backend uv-dynamic-versioning uv
  rm -rf "$dir/tools"
  touch "$dir/backends/complete"
fi
