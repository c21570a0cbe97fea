# shellcheck shell=bash disable=SC2154,SC2034 # the files of the script share variables
# Starts and stops the test cluster, and runs jobs on it.

started='' server='' agent='' stranger='' second_agent='' address=127.0.0.1

# query 'EXPRESSION OF x' COMMAND...: evaluates a Python expression on the JSON output of a command.
query() {
  local expression=$1
  shift
  "$llmos" "$@" -o json 2>/dev/null | "$python" -c 'import json, sys
text = sys.stdin.read()
if not text:
    sys.exit(1)
x = json.loads(text)
y = eval(sys.argv[1])
print("\n".join(map(str, y)) if isinstance(y, list) else y)' "$expression" 2>>"$logs/part-$part"
}
# node 'EXPRESSION OF n' [NAME]
node() { query "[$1 for n in [v['node'] for v in x['nodes']] if n['name'] == '${2:-first}']" nodes; }
# devices 'EXPRESSION OF d' ['CONDITION']: lists the devices of the first host.
devices() { query "[$1 for n in x['nodes'] if n['node']['name'] == 'first' for d in n['node']['devices'] if ${2:-True}]" devices; }
whole_gpu="not d['parent'] and d['health'] == 'DEVICE_HEALTH_OK'"
gpu_count() { devices "d['id']" "$whole_gpu" | grep -c .; }
# needs_gpus N CLAIM: skips CLAIM unless the host has N healthy GPUs without MIG.
needs_gpus() {
  [ "$(gpu_count)" -ge "$1" ] && return
  skip "$2: the host has $(gpu_count) healthy GPUs without MIG, and the check needs $1"
  return 1
}
# needs_host_pids CLAIM: skips CLAIM in a PID namespace. The number identifies the kernel's initial namespace.
needs_host_pids() {
  [ "$(readlink /proc/self/ns/pid)" = "${LLMOS_CHECK_HOST_PID_NAMESPACE:-pid:[4026531836]}" ] && return
  skip "$1: in a PID namespace, the agent cannot attribute GPU memory to processes; run the container with --pid host"
  return 1
}

state() { query "[v['job']['state'][10:] for v in x['jobs'] if v['job']['id'] == '$1']" ps --all; }
is() { [ "$(state "$1")" = "$2" ]; }
ended() { case $(state "$1") in SUCCEEDED | FAILED | CANCELLED) ;; *) return 1 ;; esac; }
job_log() { "$llmos" logs "$1" 2>&1; }
logged() { job_log "$1" | grep -q -e "$2"; }
# submit run|serve ARGUMENT...: submits a job or a service, and prints its ID.
submit() { "$llmos" "$1" -o json "${@:2}" 2>"$logs/submit" | "$python" -c 'import json, sys; print(json.load(sys.stdin)["job_id"])' 2>/dev/null; }
start() { submit run "$@"; }
# succeeds ID SECONDS: waits for a job. If the job does not succeed, prints its log and the reason.
succeeds() {
  if [ -z "$1" ]; then
    echo "the job was rejected: $(head -n 1 "$logs/submit")"
    return 1
  fi
  within "$2" ended "$1" && is "$1" SUCCEEDED && return
  job_log "$1" | tail -n 80
  "$llmos" why "$1"
  query "['the job is %s: %s' % (v['job']['state'][10:].lower(), v['job']['reason']) for v in x['jobs'] if v['job']['id'] == '$1']" ps --all
  "$llmos" stop "$1" >/dev/null 2>&1
  return 1
}
# hold NAME BYTES SECONDS FLAG...: starts a job that allocates GPU memory.
hold() {
  local name=$1 bytes=$2 seconds=$3
  shift 3
  start --name "$name" --memory 2Gi "$@" -- "$python" "$jobs/hold.py" "$libcuda" "$bytes" "$seconds"
}
# relay_job PREFIX ID SECONDS: records the results of a job that runs probe.py.
relay_job() {
  if succeeds "$2" "$3" >"$logs/output" 2>&1; then
    relay "$1" < <(job_log "$2")
  else
    detail <"$logs/output"
    fail "$1the test job succeeds" "$(tail -n 1 "$logs/output")"
  fi
}

# sandboxed_user PYTHON: prints nobody if jobs can run PYTHON as that user. The sandbox does not
# restrict root.
sandboxed_user() {
  [ "$(id -u)" = 0 ] || return
  runuser -u nobody -- "$1" -c '' 2>/dev/null || return
  echo nobody
}
# public_python prints the path of a Python, and prefers a Python that the user nobody can run.
public_python() {
  local program
  for program in "$python" /usr/bin/python3; do
    if sandboxed_user "$program" >/dev/null; then
      echo "$program"
      return
    fi
  done
  echo "$python"
}

# background LOG COMMAND...: starts a process in its own process group, and sets $started to its
# PID. Ctrl-C then does not end the server before the server has stopped the tasks.
background() {
  local log=$1
  shift
  set -m
  "$@" >>"$log" 2>&1 </dev/null &
  started=$!
  set +m
}
stop_process() {
  [ -z "$1" ] || { kill "$1" && wait "$1"; } 2>/dev/null
}

# start_agent [SOCKET]: without SOCKET, the agent uses no container runtime. With SOCKET, the
# runtime runs every image.
start_agent() {
  LLMOS_TOKEN=$token background "$logs/agent" "$llmos" agent --config "$work/agent.yaml" --data-dir "$work/agent" --listen "$address:$((port + 1))" --join "$address:$port" --name first \
    --port-range "$task_ports" --stranger-memory 1Gi --timing fast --shutdown-deadline off --engine "${1:-$work/none.sock}" --allow-mount "$jobs:ro" \
    ${1:+--no-image-sandbox} ${shared_dir:+--shared-dir "$shared_dir"}
  agent=$started
}

start_cluster() {
  export LLMOS_CLIENT_DIR=$work/client
  # The script must not use another cluster.
  unset LLMOS_SERVER LLMOS_CONTEXT LLMOS_TOKEN LLMOS_TOKEN_FILE LLMOS_JOIN LLMOS_ADVERTISE LLMOS_TASK_USER LLMOS_SHARED_DIR LLMOS_LOG_STORE
  port=$((30000 + RANDOM % 2700)) # above the default task ports, below the ephemeral ports
  task_ports=$((10000 + port % 40 * 200))-$((10199 + port % 40 * 200))
  gateway=http://127.0.0.1:$((port + 2))
  find_addresses
  background "$logs/server" "$llmos" server --bootstrap --config "$work/server.yaml" --client-dir "$work/client" --data-dir "$work/server" --listen "$address:$port" \
    --gateway "127.0.0.1:$((port + 2))" --timing fast
  server=$started
  check "the server starts" within 30 "$llmos" status || return
  token=$(query "x['token']" token create --role agent)
  secret "$token"
  start_agent
  has_devices() { [ -n "$(devices "d['id']" "d['health'] == 'DEVICE_HEALTH_OK'")" ]; }
  finds_gpu() { within 150 has_devices || { "$llmos" devices; grep 'device discovery' "$logs/agent"; false; }; }
  check "the agent finds a healthy GPU" finds_gpu
  local status=$?
  "$llmos" devices >"$logs/devices" 2>&1
  return $status
}

stop_jobs() {
  local job deadline=$((SECONDS + 60))
  for job in $(query "[v['job']['id'] for v in x['jobs']]" ps); do "$llmos" stop "$job" >/dev/null 2>&1; done
  idle() { [ "$(query "sum(n['tasks'] for n in x['nodes'])" nodes)" = 0 ]; }
  within 60 idle
}

# Tasks outlive their agent, so stop_cluster stops the jobs first.
stop_cluster() {
  [ -n "$server" ] || return 0
  ! kill -0 "$server" 2>/dev/null || stop_jobs
  stop_second_agent
  stop_process "$stranger"
  stop_process "$agent"
  stop_process "$server"
}

# run_part runs $part, and then stops the part's jobs so that the next part has all GPUs.
run_part() {
  if out_of_time; then
    skip "the time limit of $minutes minutes was reached"
    return
  fi
  local first_line=$(($(wc -l <"$logs/agent") + 1))
  "part_$part"
  stop_jobs
  tail -n "+$first_line" "$logs/agent" >"$logs/agent-$part"
}
