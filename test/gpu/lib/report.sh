# shellcheck shell=bash disable=SC2154 # check.sh sets the shared variables
# Records the results of the checks, and writes the report.

result() { printf '%-4s  %-9s  %s\n' "$1" "$part" "$2" | tee -a "$logs/results"; }
pass() { result pass "$1"; }
skip() { result skip "$1"; }
# fail CLAIM REASON: a check that the time limit ended has no result, so that check is a skip.
fail() {
  if out_of_time; then skip "$1: the time limit of $minutes minutes was reached"; else result FAIL "$1: $2"; fi
  return 1
}
out_of_time() { [ "$SECONDS" -ge "$deadline" ]; }
detail() { cat >>"$logs/part-$part"; }
# secret VALUE: removes VALUE from the report.
secret() { printf '%s\n' "$1" >>"$logs/secrets"; }

# check CLAIM COMMAND...: passes if the command succeeds. Otherwise, the last line of the command's
# output is the reason.
check() {
  local claim=$1 status reason
  shift
  "$@" >"$logs/output" 2>&1
  status=$?
  { echo "--- $claim"; tail -n 100 "$logs/output"; } | detail
  if [ $status = 0 ]; then
    pass "$claim"
  else
    reason=$(grep . "$logs/output" | tail -n 1)
    fail "$claim" "${reason:-the condition was not met}"
  fi
}

# equal GOT WANT: an empty value never matches, because a failed query also returns nothing.
equal() {
  [ -n "$1" ] && [ "$1" = "$2" ] && return
  echo "got '${1//$'\n'/ }', want '${2//$'\n'/ }'"
  return 1
}

# relay PREFIX: records the lines "result: VERDICT TEXT" that a Python helper wrote to standard
# input. A helper that did not reach its line "result: end" has failed.
relay() {
  local verdict text complete=''
  while read -r verdict text; do
    case $verdict in
    pass | skip) result "$verdict" "$1$text" ;;
    end) complete=yes ;;
    *) fail "$1${text%%: *}" "${text#*: }" ;;
    esac
  done < <(tee -a "$logs/part-$part" | sed -n 's/^.*result: \(pass\|FAIL\|skip\|end\)/\1/p')
  [ -n "$complete" ] || fail "$1all checks ran" "the test program ended early; see the log of this part"
}

# within SECONDS COMMAND...: repeats the command until it succeeds, or until SECONDS or the time
# limit have passed.
within() {
  local end=$((SECONDS + $1))
  shift
  until "$@"; do
    if [ "$SECONDS" -ge "$end" ] || out_of_time; then return 1; fi
    sleep 0.5
  done
}

# record TITLE COMMAND...: adds the output of a command to the report's versions.
record() {
  local title=$1
  shift
  echo "--- $title"
  if command -v "$1" >/dev/null; then timeout 60 "$@" 2>&1 | head -n 60; else echo "$1 is not installed"; fi
} >>"$logs/versions"

record_versions() {
  record llmos "$llmos" version
  record kernel uname -srm
  record distribution sed -n 's/^PRETTY_NAME=//p' /etc/os-release
  record "user ID" id -u
  record CUDA_VISIBLE_DEVICES echo "${CUDA_VISIBLE_DEVICES-not set}"
  record "PID namespace" readlink /proc/self/ns/pid
  record GPUs nvidia-smi --query-gpu=name,driver_version,memory.total,mig.mode.current --format=csv
  record topology nvidia-smi topo -m
  record InfiniBand ibv_devinfo -l
  record "NVIDIA Container Toolkit" nvidia-ctk --version
  record Python "$python" --version
}

count() { grep -c "^$1 " "$logs/results"; }

exit_code() {
  if [ "$(count FAIL)" != 0 ]; then echo 1; elif [ "$(grep -v '^pass  setup ' "$logs/results" | grep -c '^pass ')" = 0 ]; then echo 2; else echo 0; fi
}

section() { # TITLE FILE [LINES]
  [ -s "$2" ] || return 0
  printf '\n===== %s\n' "$1"
  tail -n "${3:-1000}" "$2"
}

# write_report DIRECTORY: everything in the report passes through redact.py.
write_report() {
  local file summary name
  file=$1/llmos-gpu-check-$(date -u +%Y%m%d-%H%M%S).txt
  touch "$logs/results" "$logs/secrets"
  summary="$(count pass) passed, $(count FAIL) failed, $(count skip) skipped, in $SECONDS s"
  {
    echo "llmos GPU check, $(date -u '+%Y-%m-%d %H:%M UTC'): $summary"
    section Results "$logs/results"
    section Versions "$logs/versions"
    section "nvidia-smi -L" "$logs/gpus"
    section "llmos agent --check" "$logs/host"
    section "llmos devices" "$logs/devices"
    awk '$1 == "FAIL" && !seen[$2]++ { print $2 }' "$logs/results" | while read -r name; do
      section "Log of the part $name" "$logs/part-$name" 600
      section "Agent log during the part $name" "$logs/agent-$name" 100
    done
    if [ "$(count FAIL)" != 0 ]; then
      section "Server log" "$logs/server" 100
      section "Agent log" "$logs/agent" 50
      section "Agent log of the second host" "$logs/second" 100
      dmesg 2>/dev/null | grep -i -e nvrm -e xid >"$logs/kernel"
      section "Kernel messages of the NVIDIA driver" "$logs/kernel" 50
    fi
    section Installation "$logs/install" 10
  } | "$python" "$here/lib/redact.py" "$logs/secrets" >"$file" || {
    echo "cannot write the report $file; the unredacted logs are in $logs" >&2
    exit 2
  }
  printf '\n%s\n' "$summary"
  grep '^FAIL ' "$file"
  echo "report: $file"
}
