#!/bin/bash
# Usage: install.sh vllm|sglang DIRECTORY
#
# Installs the engine's own wheel so that the engine runs on a CPU, for make e2e-vllm and make e2e-sglang.
# The wheels have no CPU kernels, so kernels/ supplies replacements in plain PyTorch. Nothing is compiled.
# Each engine takes about 7 GB, most of which both engines share.
# SGLang 1.0 has no wheel for Python 3.14, so the script uses 3.11.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
engine=${1:?usage: install.sh vllm|sglang DIRECTORY} venv=$(realpath -m "${2:?usage: install.sh vllm|sglang DIRECTORY}")
[ -f "$venv/reference.json" ] && exit
export UV_SYSTEM_CERTS=1 DO_NOT_TRACK=1 HF_HUB_DISABLE_TELEMETRY=1
python3.11 -m venv "$venv"
"$venv/bin/pip" -q --disable-pip-version-check install uv
site=$("$venv/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
install() { "$venv/bin/uv" pip install -q -p "$venv" "$@"; }

# requirements PATTERN prints the engine's requirements, except for extras and for names that match PATTERN.
requirements() { sed -n 's/^Requires-Dist: //p' "$site/$engine"-[0-9]*.dist-info/METADATA | grep -v 'extra ==' | grep -viE "^($1)"; }

case $engine in
vllm)
  install --no-deps vllm==0.36.0
  requirements 'PyNv|flashinfer|tilelang|nvidia-|nvtx|fastsafe|instantt|quack|tokenspeed|humming|torchcodec' >"$venv/requirements.txt"
  cp "$here"/kernels/plain_cpu{,_kernels}.py "$site"
  mkdir -p "$site/plain_cpu-0.dist-info"
  printf 'Metadata-Version: 2.1\nName: plain-cpu\nVersion: 0\n' >"$site/plain_cpu-0.dist-info/METADATA"
  printf '[vllm.platform_plugins]\nplain_cpu = plain_cpu:register\n' >"$site/plain_cpu-0.dist-info/entry_points.txt"
  ;;
sglang)
  install --no-deps sglang==1.0.1
  # With vLLM's version of torch, both engines share one download.
  requirements 'cuda-|flashinfer|humming|nvidia-c|nvidia-math|nvshmem|quack|sgl-|sglang-kernel|tilelang|tml-render|torch_memory|py-spy|modelscope|torchcodec' |
    sed 's/^torch==.*/torch==2.14.0/' >"$venv/requirements.txt"
  cp "$here/kernels/sgl_kernel.py" "$site"
  cp "$site/sglang/srt/utils/auth_levels.json" "$venv"
  # Without SGLANG_DISABLED_MODEL_ARCHS, every process imports all models.
  find "$site/sglang/srt/models" -maxdepth 1 -name '*.py' -printf '%f\n' | sed 's/\.py$//' | grep -vxE 'llama|bert|registry|utils|__init__' | paste -sd, >"$venv/skip-archs"
  ;;
*)
  echo "install.sh: unknown engine $engine; use vllm or sglang" >&2
  exit 2
  ;;
esac
install -r "$venv/requirements.txt" peft
"$venv/bin/python" "$here/make_model.py" "$venv"
