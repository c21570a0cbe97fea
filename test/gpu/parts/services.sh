# shellcheck shell=bash disable=SC2154 # the files of the script share variables
# The part that sends data between a job and its service, which run in separate sandboxes.

# start_with_service MODE PYTHON RESOURCES [ARGUMENT]: runs transfer.py in a job and in its service.
start_with_service() {
  local user
  user=$(sandboxed_user "$2")
  cat >"$work/$1.yaml" <<EOF
name: $1
${user:+user: $user}
command: ["$2", "$jobs/transfer.py", job, $1, "${4:-}"]
env: {NCCL_DEBUG: INFO}
resources: {$3}
services:
  - name: peer
    command: ["$2", "$jobs/transfer.py", service, $1, "${4:-}"]
    resources: {$3}
    service: {replicas: 1, health: /}
EOF
  start "$work/$1.yaml"
}

part_services() {
  local id perftest program claim="a job and its service have different NCCL host IDs"
  program=$(public_python)
  id=$(start_with_service hostid "$program" 'cpu: 100m')
  check "$claim" succeeds "$id" 120

  claim="a job sends data to its service with UCX"
  if perftest=$(command -v ucx_perftest); then
    id=$(start_with_service ucx "$program" 'cpu: 100m' "$perftest")
    check "$claim" succeeds "$id" 180
  else
    skip "$claim: ucx_perftest is not installed"
  fi

  claim="a job and its service run an all-reduce with NCCL"
  needs_gpus 2 "$claim" || return
  needs_torch "$claim" || return
  id=$(start_with_service nccl "$torch" 'gpus: 1, memory: 8Gi')
  check "$claim" succeeds "$id" 180
  record_transports "$id"
}
