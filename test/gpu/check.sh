#!/bin/bash
# Tests llmos on real GPUs, with a temporary cluster of its own:
#
#   make build && test/gpu/check.sh [DIRECTORY [PART...]]
#
# The packages install the script as llmos-gpu-check. The script runs with or without root.
#
# Each check prints pass, FAIL or skip. The script writes one report to DIRECTORY (default
# test/gpu/out), with versions, results and logs, and without tokens or keys. The exit code is 1 if
# a check failed, and 2 if the script could not test anything.
#
# docs/reference/gpu-check.md describes the parts and the LLMOS_CHECK_* environment variables.
# shellcheck disable=SC2034 # the files in lib and parts use the variables
set -u
root=$(cd "$(dirname "$0")/../.." && pwd) || exit 2
here=$root/test/gpu
all_parts='host inventory models domain rows tested numbers files mig shares watchdog stranger pagecache restart image docker podman ranks roles services shared hosts llama vllm sglang'
if [[ ${1:-} == -* ]]; then
  printf '%s\n' 'usage: llmos-gpu-check [DIRECTORY [PART...]]' '' "Tests llmos on this host's GPUs, and writes a report to DIRECTORY." \
    "Parts: $all_parts" "Manual: $root/docs/admin/gpu-check.md"
  [ "$1" = -h ] || [ "$1" = --help ] || exit 2
  exit 0
fi
out=$(realpath -m "${1:-$here/out}")
shift
parts=${*:-$all_parts}
for part in $parts; do
  [[ " $all_parts " == *" $part "* ]] || { echo "unknown part $part; the parts are: $all_parts" >&2; exit 2; }
done
llmos=$(realpath -m "${LLMOS_CHECK_PROGRAM:-$root/bin/llmos}")
libcuda=${LLMOS_CHECK_LIBCUDA:-libcuda.so.1}
minutes=${LLMOS_CHECK_MINUTES:-45}
[[ $minutes =~ ^[1-9][0-9]*$ ]] || { echo "LLMOS_CHECK_MINUTES must be a positive number of minutes" >&2; exit 2; }
deadline=$((minutes * 60))
python=$(python3 -c 'import sys; print(sys.executable)') || { echo "python3 is missing; install it" >&2; exit 2; }
"$llmos" version >/dev/null || { echo "cannot run $llmos; set LLMOS_CHECK_PROGRAM to the llmos binary, or run make build in a clone" >&2; exit 2; }
mkdir -p "$out" && [ -w "$out" ] || { echo "cannot write the report to $out; pass a writable directory as the first argument" >&2; exit 2; }

# Tasks of any user must be able to read the job scripts, so the scripts are copied to $work. The
# logs contain secrets until they are redacted, so the logs are private.
umask 022
work=$(mktemp -d /tmp/llmos-check.XXXXXX) && chmod 755 "$work" && mkdir -m 700 "$work/logs" || exit 2
logs=$work/logs jobs=$work/jobs
mkdir "$jobs" || exit 2
touch "$work/server.yaml" "$work/agent.yaml" # replace the files in /etc/llmos, which belong to another cluster
for file in "$here"/jobs/*.py; do install -m 644 "$file" "$jobs/" || exit 2; done
cd "$jobs" || exit 2

for file in "$here"/lib/*.sh "$here"/parts/*.sh; do
  # shellcheck source=/dev/null
  . "$file"
done

finish() {
  local status=$?
  trap - EXIT
  [ "$status" != 130 ] || skip "the script was interrupted, so the remaining checks did not run"
  stop_installer
  stop_cluster
  remove_shared_dir
  write_report "$out"
  [ "$status" != 0 ] || status=$(exit_code)
  rm -rf "$work"
  exit "$status"
}
trap finish EXIT
trap 'exit 130' INT TERM

part=setup
record_versions
if ! timeout 60 nvidia-smi -L >"$logs/gpus" 2>&1 || ! grep -q ^GPU "$logs/gpus"; then
  "$llmos" agent --check --config "$work/agent.yaml" --data-dir "$work/agent" >"$logs/host" 2>&1
  for part in $parts; do skip "nvidia-smi is missing or lists no GPU"; done
  exit 2
fi
if [ -z "$(visible_devices)" ]; then
  for part in $parts; do skip "CUDA_VISIBLE_DEVICES='$CUDA_VISIBLE_DEVICES' selects no GPU of this host"; done
  exit 2
fi
start_installer
if start_cluster; then
  for part in $parts; do run_part; done
else
  for part in $parts; do
    if [ "$part" = host ]; then part_host; else skip "the test cluster did not start"; fi
  done
fi
exit 0
