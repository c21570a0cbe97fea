# shellcheck shell=bash disable=SC2154,SC2034 # the files of the script share variables
# The part that adds a second host through SSH.

second=${LLMOS_CHECK_SECOND:-} second_address='' second_problem='there is no second host; set LLMOS_CHECK_SECOND=root@HOST'
read -ra ssh <<<"${LLMOS_CHECK_SSH:-ssh -o BatchMode=yes -o ConnectTimeout=10}"
# Without NCCL_MNNVL_ENABLE=0, hosts in one NVLink domain would not use the network.
network_env='NCCL_DEBUG: INFO, NCCL_MNNVL_ENABLE: "0"'
remote() { timeout 300 "${ssh[@]}" "$second" "$@"; }

# find_addresses sets the cluster's addresses to the two ends of the SSH connection. Without a
# second host, the cluster listens only on the loopback interface.
find_addresses() {
  local own other
  [ -n "$second" ] || return 0
  selected hosts || selected shared || return 0
  # shellcheck disable=SC2016 # the second host expands the variable
  read -r own _ other _ < <(remote 'echo "$SSH_CONNECTION"' 2>"$logs/ssh" </dev/null)
  if [ -z "$other" ]; then
    second_problem="cannot log in to the second host: $(tail -n 1 "$logs/ssh" | tr -d '\r')"
    return
  fi
  address=${LLMOS_CHECK_ADDRESS:-$own} second_address=${LLMOS_CHECK_SECOND_ADDRESS:-$other} second_problem=''
  [[ $address != *:* ]] || address="[$address]"
  [[ $second_address != *:* ]] || second_address="[$second_address]"
}

# The second agent reads its token from standard input. When standard input is closed, the agent
# stops and its directory is deleted. That also happens if the SSH connection breaks.
start_second_agent() {
  local flags='' dir token # A join token can be used only once.
  token=$(query "x['token']" token create --role agent)
  secret "$token"
  # shellcheck disable=SC2016 # the second host expands the variables
  dir=$(remote 'd=$(mktemp -d /tmp/llmos-check.XXXXXX) && cat >"$d/llmos" && chmod 755 "$d" "$d/llmos" && echo "$d"' <"$llmos") || return
  record "second host" echo "$(remote "uname -srm; nvidia-smi --query-gpu=name,driver_version --format=csv,noheader
    $dir/llmos agent --check --data-dir $dir/agent" 2>&1 </dev/null)"
  [ -z "$shared_dir" ] || printf -v flags '%q ' --shared-dir "$shared_dir"
  rm -f "$logs/second-input" "$logs/second" # an earlier part may have started a second agent
  mkfifo "$logs/second-input"
  set -m
  "${ssh[@]}" "$second" "read -r token
    LLMOS_TOKEN=\$token $dir/llmos agent --data-dir $dir/agent --listen '$second_address:$((port + 4))' --join '$address:$port' --name second \
      --port-range $((${task_ports%-*} + 100))-${task_ports#*-} --timing fast --engine $dir/none.sock $flags </dev/null &
    cat >/dev/null; kill \$!; wait; rm -rf $dir" <"$logs/second-input" >>"$logs/second" 2>&1 &
  second_agent=$!
  set +m
  exec 9>"$logs/second-input"
  echo "$token" >&9
  joined() { [ "$(node "any(d['health'] == 'DEVICE_HEALTH_OK' for d in n['devices'])" second)" = True ]; }
  settled() { joined || grep -qs '^llmos: ' "$logs/second"; }
  within 150 settled
  joined || { grep '^llmos: ' "$logs/second" || tail -n 1 "$logs/second"; false; }
}

stop_second_agent() {
  [ -n "$second_agent" ] || return 0
  local deadline=$((SECONDS + 30))
  exec 9>&-
  exited() { ! kill -0 "$second_agent" 2>/dev/null; }
  within 30 exited || stop_process "$second_agent"
  second_agent=''
  within 10 "$llmos" nodes rm second --force >/dev/null 2>&1
}

# start_on_both NAME ENV PROGRAM ARGUMENTS: starts one task on each host, with the job scripts uploaded.
start_on_both() {
  cat >"$jobs/$1.yaml" <<EOF
name: $1
count: 2
spread: node
code: upload
env: {$2}
command: ["$3", $4]
resources: {gpus: 1, memory: 8Gi}
EOF
  start "$jobs/$1.yaml"
}
succeeds_on_both() { succeeds "$1" "$2" && equal "$(job_log "$1" | grep -o 'on node [a-z]*' | sort -u | cut -d ' ' -f 3)" $'first\nsecond'; }

# start_with_remote_service MODE PYTHON: runs transfer.py in a job and in its service, on
# different hosts. The job's placement also applies to the service.
start_with_remote_service() {
  cat >"$jobs/remote-$1.yaml" <<EOF
name: remote-$1
one_per_node: true
code: upload
env: {$network_env}
command: ["$2", transfer.py, job, $1, ""]
resources: {gpus: 1, memory: 8Gi}
services:
  - name: peer
    code: upload
    env: {$network_env}
    command: ["$2", transfer.py, service, $1, ""]
    resources: {gpus: 1, memory: 8Gi}
    service: {replicas: 1, health: /}
EOF
  start "$jobs/remote-$1.yaml"
}

part_hosts() {
  [ -z "$second_problem" ] || { skip "two hosts, and NCCL over InfiniBand: $second_problem"; return; }
  needs_gpus 1 "two hosts" || return
  if check "the second host joins with a healthy GPU" start_second_agent; then
    check "ranks on two hosts connect through MASTER_ADDR" succeeds_on_both "$(start_on_both connect '' python3 'probe.py, connect')" 90
    check "a job reaches its service on the other host" succeeds_on_both "$(start_with_remote_service hostid python3)" 120
    stop_jobs
    check_nccl_between_hosts
  fi
  stop_jobs
  stop_second_agent
}

# check_rdma CLAIM ID: checks the network of an NCCL job on two hosts, and succeeds if it is RDMA.
# With aws-ofi-nccl, the libfabric provider in the log determines the network.
check_rdma() {
  local active_port="grep -qs ACTIVE ${LLMOS_CHECK_IB_DIR:-/sys/class/infiniband}/*/ports/*/state"
  local provider='Selected [Pp]rovider is'
  if ! sh -c "$active_port" || ! remote "$active_port" </dev/null; then
    skip "$1: a host has no active RDMA port"
  elif logged "$2" "via NET/Socket\|$provider \(tcp\|sockets\)"; then
    job_log "$2" | grep -e NET/ -e WARN | detail
    fail "$1" "NCCL uses TCP although both hosts have an active RDMA port"
  elif logged "$2" "via NET/IB\|$provider efa"; then
    pass "$1"
    return 0
  else
    skip "$1: NCCL's log names no known network"
  fi
  return 1
}

check_nccl_between_hosts() {
  local id claim="ranks on two hosts run an all-reduce with NCCL"
  needs_torch "$claim" || return
  remote "'$torch' -c 'import torch'" </dev/null 2>/dev/null || { skip "$claim: the second host has no PyTorch at $torch"; return; }
  id=$(start_on_both network "$network_env" "$torch" ranks.py)
  check "$claim" succeeds_on_both "$id" 180 || return
  record_transports "$id"
  if check_rdma "NCCL uses RDMA between the hosts" "$id"; then
    if logged "$id" GDRDMA; then pass "NCCL uses GPUDirect RDMA"; else skip "GPUDirect RDMA: NCCL did not select it for these GPUs and adapters"; fi
  fi
  id=$(start_with_remote_service nccl "$torch")
  if check "a job and its service on the other host run an all-reduce with NCCL" succeeds_on_both "$id" 180; then
    record_transports "$id"
    check_rdma "NCCL uses RDMA between a job and its service" "$id"
  fi
  stop_jobs
  check_nvlink_between_hosts
}

check_nvlink_between_hosts() {
  local id domain claim="NCCL uses NVLink between the hosts"
  domain=$(node "n['labels'].get('nvlink_domain', '')")
  if [ -z "$domain" ] || [ "$domain" != "$(node "n['labels'].get('nvlink_domain', '')" second)" ]; then
    skip "$claim: the hosts are not in one NVLink domain"
    return
  fi
  id=$(start_on_both nvlink 'NCCL_DEBUG: INFO' "$torch" ranks.py)
  uses_nvlink() { succeeds_on_both "$id" 180 && equal "$(job_log "$id" | grep -o 'via \(P2P/MNNVL\|NET\)' | sort -u)" 'via P2P/MNNVL'; }
  check "$claim" uses_nvlink
  record_transports "$id"
}
