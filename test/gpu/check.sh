#!/bin/bash
# Tries on this host what needs a real GPU, in ten minutes at most, with a cluster of its own:
#
#   make build && sudo test/gpu/check.sh [FOLDER [PART...]]
#
# It ends with a table of what is right, what is wrong, and what could not be tried and why; the exit code is 1 when
# something is wrong. The table goes to FOLDER (default test/gpu/out) too, named by the day and the GPU, with the logs
# when something is wrong. The parts are host, inventory, tested, numbers, shares, watchdog, stranger, restart, ranks and model.
#
# It needs nvidia-smi and python3. What else it wants, PyTorch and a model with its engine, it takes from the host, or
# installs for itself while the other parts run; LLMOS_CHECK_INSTALL=no installs nothing. An environment of Python that
# is active is found with `sudo env "PATH=$PATH" test/gpu/check.sh`.
# shellcheck disable=SC2329 # functions are called by name
set -u
cd "$(dirname "$0")/../.." || exit 1
out=${1:-test/gpu/out}
shift
parts=${*:-host inventory tested numbers shares watchdog stranger restart ranks model}
llmos=${LLMOS_CHECK_PROGRAM:-$PWD/bin/llmos}
jobs=$PWD/test/gpu/jobs
libcuda=${LLMOS_CHECK_LIBCUDA:-libcuda.so.1}
install=${LLMOS_CHECK_INSTALL:-yes}
most=600 # seconds
work=$(mktemp -d)
chmod 755 "$work"
started='' server='' agent='' installer='' stranger=''
wrong=0

# --- what is said

note() { printf '%-8s %-10s %s\n' "$1" "$2" "$3" | tee -a "$work/table"; }
right() { note right "$part" "$1"; }
untried() { note untried "$part" "$1"; }
wrong() {
  note WRONG "$part" "$1"
  wrong=1
}
# verdict SENTENCE COMMAND...: right when the command succeeds
verdict() {
  local sentence=$1
  shift
  if "$@" >>"$work/detail" 2>&1; then right "$sentence"; else wrong "$sentence"; return 1; fi
}
# soon SECONDS COMMAND...: tries until it succeeds, and no longer than there is time
soon() {
  local end=$((SECONDS + $1))
  shift
  [ "$end" -lt "$most" ] || end=$most
  until "$@"; do
    [ "$SECONDS" -lt "$end" ] || return 1
    sleep 0.5
  done
}

# --- the cluster

# ask 'EXPRESSION OF x' VERB...: of what a verb answers
ask() {
  local expression=$1
  shift
  "$llmos" "$@" -o json 2>/dev/null | python3 -c 'import json, sys
x = json.load(sys.stdin)
y = eval(sys.argv[1])
print("\n".join(map(str, y)) if isinstance(y, list) else y)' "$expression" 2>>"$work/detail"
}
devices() { ask "[$1 for n in x['nodes'] for d in n['node']['devices']]" devices; }
found() { [ -n "$(devices "d['id']")" ]; }
state() { ask "[v['job']['state'][10:] for v in x['jobs'] if v['job']['id'] == '$1']" ps --all; }
is() { [ "$(state "$1")" = "$2" ]; }
ended() { case $(state "$1") in SUCCEEDED | FAILED | CANCELLED) ;; *) return 1 ;; esac; }
succeeds() { soon "$2" ended "$1" && is "$1" SUCCEEDED; } # ID SECONDS
logs() { "$llmos" logs "$1" 2>/dev/null; }
said() { logs "$1" | grep -q "$2"; }
start() { "$llmos" run -o json "$@" 2>>"$work/detail" | python3 -c 'import json, sys; print(json.load(sys.stdin)["job_id"])' 2>>"$work/detail"; }
python=$(python3 -c 'import sys; print(sys.executable)') || { echo "python3 is missing" >&2; exit 2; }
# hold NAME BYTES SECONDS FLAG...: a job that holds memory of a GPU
hold() {
  local name=$1 bytes=$2 seconds=$3
  shift 3
  start --name "$name" --memory 2Gi "$@" -- "$python" "$jobs/hold.py" "$libcuda" "$bytes" "$seconds"
}

# apart LOG COMMAND...: starts a process in a group of its own, so that Ctrl-C does not end the server before it has
# stopped the tasks, and the installer can be ended as a whole. Its number is $started.
apart() {
  local log=$1
  shift
  set -m
  "$@" >>"$log" 2>&1 &
  started=$!
  set +m
}

run_agent() {
  apart "$work/agent.log" "$llmos" agent --data-dir "$work/agent" --listen 127.0.0.1:$((port + 1)) --join 127.0.0.1:$port --token "$token" --name gpuhost \
    --port-range 41000-41099 --stranger-memory 1Gi --timing fast
  agent=$started
}

finish() {
  trap - EXIT
  # Tasks outlive their agent: they are stopped before it is.
  running() { ask "[v['job']['id'] for v in x['jobs']]" ps; }
  running | while read -r job; do "$llmos" stop "$job" >/dev/null 2>&1; done
  most=$((SECONDS + 30))
  idle() { [ "$(ask "sum(n['tasks'] for n in x['nodes'])" nodes)" = 0 ]; }
  soon 20 idle
  [ -z "$installer" ] || kill -- "-$installer"
  for process in "$stranger" "$agent" "$server"; do
    [ -z "$process" ] || kill "$process"
    [ -z "$process" ] || wait "$process"
  done 2>/dev/null
  rm -rf "$work"
}
trap finish EXIT
trap 'exit 130' INT TERM

# --- the parts, each a function of its name

host() {
  if "$llmos" agent --check --data-dir "$work/agent" --listen 127.0.0.1:$((port + 3)) --port-range 41000-41099 >"$work/host"; then
    right "llmos agent --check: $(tail -n 1 "$work/host")"
  else
    wrong "llmos agent --check: $(tail -n 1 "$work/host")"
    grep -A 3 '^fault' "$work/host"
  fi
}

inventory() {
  theirs() { # slices, and GPUs that are not divided
    nvidia-smi -L | grep -o 'MIG-[0-9a-f-]*'
    nvidia-smi --query-gpu=uuid,mig.mode.current --format=csv,noheader | grep -v ', Enabled' | cut -d , -f 1
  }
  verdict "the devices are those of nvidia-smi" diff <(devices "d['id']" | sort) <(theirs | sort)
  verdict "each has a PCI address" test -z "$(devices "'' if d['bus_id'] else d['id']")"
}

tested() {
  "$llmos" test gpuhost >"$work/tested" 2>&1
  verdict "llmos test finds nothing wrong" test $? = 0 || "$llmos" repair gpuhost >>"$work/detail" 2>&1 # the other parts need the node
  verdict "and has tried every GPU" test "$(grep -c '^passed  *device' "$work/tested")" = "$(devices "d['id']" | wc -l)"
  tee -a "$work/detail" <"$work/tested"
}

numbers() {
  local id
  id=$(hold one 1e9 1 --gpus 1)
  verdict "a job finds the GPU that it was granted, and no other, as number 0" succeeds "$id" 60 || logs "$id"
  case $(logs "$id" | sed -n 's/.*CUDA_VISIBLE_DEVICES //p') in
  MIG-*) untried "CUDA_VISIBLE_DEVICES as a number: slices have none" ;;
  '' | *[!0-9]*) wrong "CUDA_VISIBLE_DEVICES is a number" ;;
  *) right "CUDA_VISIBLE_DEVICES is a number" ;;
  esac
  if [ "$(devices "d['id']" | wc -l)" -lt 2 ]; then
    untried "a job on two GPUs: the host has one"
    return
  fi
  id=$(hold two 1e9 1 --gpus 2)
  verdict "a job on two GPUs finds both" succeeds "$id" 60 || logs "$id"
}

shares() {
  local one two id
  one=$(hold half-one 1000000000 150 --gpus 1 --gpu-share 0.5 --gpu-memory 4Gi)
  two=$(hold half-two 1100000000 150 --gpus 1 --gpu-share 0.5 --gpu-memory 4Gi)
  both() { said "$one" ^holds && said "$two" ^holds && is "$one" RUNNING && is "$two" RUNNING; }
  verdict "two jobs with half a GPU each run at the same time" soon 40 both
  gpu() { logs "$1" | sed -n 's/.*granted \([^ ]*\).*/\1/p'; }
  verdict "on one GPU" test "$(gpu "$one")" = "$(gpu "$two")"
  used() { ask "max([int(d['memory_used_bytes']) for n in x['nodes'] for d in (n['sample'] or {}).get('devices', [])] or [-1])" devices; }
  measured() { [ "$(used)" -ge 2000000000 ]; }
  # An agent reports device usage only every 15 seconds, so the jobs keep their memory until they get a signal.
  if soon 60 measured; then right "the memory that they use is measured"; elif [ "$(used)" = -1 ]; then untried "the memory in use: the driver does not tell it"; else wrong "the memory that they use is measured"; fi
  for id in "$one" "$two"; do "$llmos" signal "$id" USR1 >>"$work/detail" 2>&1; done
  verdict "the first succeeds" succeeds "$one" 60
  verdict "and the second" succeeds "$two" 60
}

watchdog() {
  local id
  id=$(hold greedy 6000000000 120 --gpus 1 --gpu-share 0.25 --gpu-memory 2Gi)
  verdict "a job beyond its part of a GPU is ended" soon 60 is "$id" FAILED
  reason() { "$llmos" why "$id" | grep -q 'but only .* was allocated'; }
  verdict "and the reason says so" reason
}

stranger() {
  "$python" "$jobs/hold.py" "$libcuda" 4000000000 60 >"$work/stranger" 2>&1 &
  stranger=$!
  blocked() { devices "d['health']" | grep -q BLOCKED; }
  unblocked() { ! blocked; }
  verdict "a GPU whose memory is held by no task takes no new work" soon 50 blocked
  kill "$stranger"
  wait "$stranger" 2>/dev/null
  stranger=''
  verdict "until that is free again" soon 60 unblocked
}

restart() {
  local id many beats
  id=$(hold steady 1e9 15 --gpus 1)
  soon 40 said "$id" ^beat
  many=$(start --name many --array 40 --cpu 100m --memory 64Mi -- sh -c 'sleep 0.5')
  kill -KILL "$agent"
  wait "$agent" 2>/dev/null
  run_agent
  verdict "40 short jobs end well although the agent was killed" succeeds "$many" 120
  verdict "so does the job on a GPU" succeeds "$id" 90
  beats=$(logs "$id" | sed -n 's/^done after //p')
  verdict "which ran once, and whose log has every line once" test "$(logs "$id" | grep -c '^pid ')/$(logs "$id" | grep '^beat' | sort -u | wc -l)/$(logs "$id" | grep -c '^beat')" = "1/$beats/$beats"
}

ranks() {
  local with id count
  with=$(torch)
  if [ -z "$with" ]; then
    untried "two ranks with NCCL: PyTorch with CUDA is not on the host$(why_not_installed)"
    return
  fi
  count=$(devices "d['id']" | wc -l)
  if [ "$count" -ge 2 ]; then
    id=$(start --name ranks --tasks 2 --gpus 1 --memory 8Gi -e NCCL_DEBUG=INFO -- "$with" "$jobs/ranks.py")
    verdict "two ranks on two GPUs add up with NCCL" succeeds "$id" 120
  else
    id=$(start --name ranks --tasks 2 --gpus 1 --gpu-share 0.5 --gpu-memory 4Gi --memory 8Gi -- "$with" "$jobs/ranks.py" one)
    if succeeds "$id" 120; then right "two ranks with half a GPU each add up with NCCL"; else untried "two ranks on one GPU: this NCCL takes one rank of each"; fi
  fi
  ended "$id" || "$llmos" stop "$id" >>"$work/detail" 2>&1
  logs "$id" | grep -o -e 'rank [0-9] of.*' -e 'via [A-Z].*' | sort -u | head -4
  logs "$id" >>"$work/detail"
}

model() {
  local id key engine name=check-model
  key=$("$llmos" key create --name check 2>>"$work/detail")
  if command -v vllm >/dev/null; then
    engine="vLLM"
    id=$("$llmos" serve --no-wait --name "$name" --model "$name" --gpus 1 --memory 8Gi -o json -- "$(command -v vllm)" serve "${LLMOS_CHECK_MODEL:-Qwen/Qwen3-0.6B}" --enforce-eager --max-model-len 2048 2>>"$work/detail")
  elif [ -x bin/engines/llama-server ]; then
    engine="llama.cpp on processors"
    id=$("$llmos" serve --no-wait --name "$name" --cpu 1 --memory 1Gi -o json -- "$PWD/bin/engines/llama-server" "--model=$PWD/bin/engines/smollm2/model.gguf" --ctx-size=2048 2>>"$work/detail")
  else
    untried "a model that answers: neither vLLM nor llama.cpp is on the host$(why_not_installed)"
    return
  fi
  answers() {
    python3 - "http://127.0.0.1:$((port + 2))/v1/chat/completions" "$name" "$key" <<'PY'
import json, sys, urllib.request
question = {"model": sys.argv[2], "max_tokens": 16, "messages": [{"role": "user", "content": "What is the capital of Japan?"}]}
request = urllib.request.Request(sys.argv[1], json.dumps(question).encode(), {"Content-Type": "application/json", "Authorization": "Bearer " + sys.argv[3]})
answer = json.load(urllib.request.urlopen(request, timeout=30))
print(answer["choices"][0]["message"]["content"])
PY
  }
  echo "$id" >>"$work/detail"
  if soon 240 answers >>"$work/detail" 2>&1; then
    right "a model answers ($engine)"
  elif logs "$name" | grep -qi -e 'huggingface' -e 'connection' -e 'resolve'; then
    untried "a model that answers: $engine is there, and its model could not be fetched"
  else
    wrong "a model answers ($engine)"
    logs "$name" | tail -n 5
  fi
}

# --- what is installed meanwhile

torch() { # the first Python whose PyTorch finds CUDA's libraries
  local p
  for p in "$python" /usr/bin/python3 "$work/python/bin/python"; do
    "$p" -c 'import torch; assert torch.version.cuda' 2>/dev/null && echo "$p" && return
  done
}
why_not_installed() {
  if [ "$install" != yes ]; then echo ", and nothing is installed"; else echo ", and could not be installed in time"; fi
}
install_all() {
  command -v vllm >/dev/null || deploy/jobs/engines.sh # 200 MB
  [ -n "$(torch)" ] || { "$python" -m venv "$work/python" && "$work/python/bin/python" -m pip install -q torch; } # 3 GB
}

await_installer() { # and leave time for what needs it
  [ -n "$installer" ] || return 0
  gone() { ! kill -0 "$installer" 2>/dev/null; }
  soon $((most - 240 - SECONDS)) gone || kill -- "-$installer"
  wait "$installer" 2>/dev/null
  installer=''
}

# --- from here on it runs

"$llmos" version >/dev/null || { echo "there is no $llmos: make build"; exit 2; }
nvidia-smi -L >"$work/gpus" 2>&1 || { echo "nvidia-smi sees no GPU:"; cat "$work/gpus"; "$llmos" agent --check; exit 2; }
card=$(nvidia-smi --query-gpu=name --format=csv,noheader | head -n 1)
echo "$("$llmos" version | head -n 1); driver $(nvidia-smi --query-gpu=driver_version --format=csv,noheader | head -n 1); $(grep -c ^GPU "$work/gpus") x $card" | tee "$work/table"
if [ "$install" = yes ]; then
  apart "$work/install" install_all
  installer=$started
fi

# Ports and folders of its own. The server leaves the administrator's credentials where the verbs read them.
export LLMOS_CLIENT_DIR=$work/client
port=$((30000 + RANDOM % 2700)) # above those of tasks, below those that the kernel gives away
apart "$work/server.log" "$llmos" server --bootstrap --client-dir "$work/client" --data-dir "$work/server" --listen 127.0.0.1:$port --gateway 127.0.0.1:$((port + 2)) --timing fast
server=$started
soon 30 "$llmos" status >"$work/status" 2>&1 || { cat "$work/server.log" "$work/status"; exit 1; }
token=$(ask "x['token']" token create --role agent)
run_agent
part=agent
verdict "it finds the host's GPUs" soon 60 found || { tail -n 5 "$work/agent.log"; parts=host; }
for part in $parts; do
  if [ "$SECONDS" -ge "$most" ]; then untried "the ten minutes were over"; else
    if [ "$part" = ranks ]; then await_installer; fi
    $part
  fi
done

mkdir -p "$out"
file="$out/$(date -u +%Y-%m-%d)-$(echo "$card" | tr -c 'A-Za-z0-9\n' -)"
cp "$work/table" "$file.txt"
[ $wrong = 0 ] || cat "$work/host" "$work/detail" "$work/agent.log" >"$file.log" 2>/dev/null
echo
echo "after $SECONDS s:"
{ grep ^right "$work/table"; grep ^untried "$work/table"; grep ^WRONG "$work/table"; } || true
[ $wrong = 0 ] || echo "more is in $file.log"
exit $wrong
