# shellcheck shell=bash disable=SC2154,SC2034 # the files of the script share variables
# The part that adds a second host through SSH.

second=${LLMOS_CHECK_SECOND:-} second_address='' second_problem='there is no second host; set LLMOS_CHECK_SECOND=root@HOST'
read -ra ssh <<<"${LLMOS_CHECK_SSH:-ssh -o BatchMode=yes -o ConnectTimeout=10}"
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

part_hosts() {
  [ -z "$second_problem" ] || { skip "two hosts, and NCCL over InfiniBand: $second_problem"; return; }
  needs_gpus 1 "two hosts" || return
  if check "the second host joins with a healthy GPU" start_second_agent; then
    check "ranks on two hosts connect through MASTER_ADDR" succeeds_on_both "$(start_on_both connect '' python3 'probe.py, connect')" 90
    check_nccl_between_hosts
  fi
  stop_jobs
  stop_second_agent
}

check_nccl_between_hosts() {
  local id domain claim="ranks on two hosts run an all-reduce with NCCL"
  local active_port="grep -qs ACTIVE ${LLMOS_CHECK_IB_DIR:-/sys/class/infiniband}/*/ports/*/state"
  needs_torch "$claim" || return
  remote "'$torch' -c 'import torch'" </dev/null 2>/dev/null || { skip "$claim: the second host has no PyTorch at $torch"; return; }
  # Without NCCL_MNNVL_ENABLE=0, hosts in one NVLink domain would not use the network.
  id=$(start_on_both network 'NCCL_DEBUG: INFO, NCCL_MNNVL_ENABLE: "0"' "$torch" ranks.py)
  check "$claim" succeeds_on_both "$id" 180 || return
  record_transports "$id"
  claim="NCCL uses InfiniBand or RoCE"
  if ! sh -c "$active_port" || ! remote "$active_port" </dev/null; then
    skip "$claim: a host has no active RDMA port"
  elif ! logged "$id" 'via NET/\(IB\|Socket\)'; then
    skip "$claim: NCCL's log names neither NET/IB nor NET/Socket"
  elif logged "$id" 'via NET/Socket'; then
    job_log "$id" | grep -e NET/ -e WARN | detail
    fail "$claim" "NCCL uses TCP although both hosts have an active RDMA port"
  else
    pass "$claim"
    if logged "$id" GDRDMA; then pass "NCCL uses GPUDirect RDMA"; else skip "GPUDirect RDMA: NCCL did not select it for these GPUs and adapters"; fi
  fi
  claim="NCCL uses NVLink between the hosts"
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
