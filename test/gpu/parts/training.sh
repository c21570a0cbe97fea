# shellcheck shell=bash disable=SC2154 # the files of the script share variables
# Parts that run several ranks on this host.

# record_transports ID: adds the speed and the transports of an NCCL job to the report.
record_transports() {
  record "NCCL in the job $1" echo "$(job_log "$1" | grep -o -e 'rank [0-9] of.*' -e 'via [A-Z].*' | sort -u | head -n 8)"
}

part_ranks() {
  local id claim="two ranks on two GPUs run an all-reduce with NCCL"
  needs_gpus 1 "$claim" && needs_torch "$claim" || return
  if needs_gpus 2 "$claim"; then
    id=$(start --name torchrun --gpus 2 --memory 16Gi -e NCCL_DEBUG=INFO -- "$torch" -m torch.distributed.run "$jobs/ranks.py")
    check "torchrun runs an all-reduce with NCCL in one task with two GPUs" succeeds "$id" 180
    record_transports "$id"
    id=$(start --name ranks --tasks 2 --gpus 1 --memory 8Gi -e NCCL_DEBUG=INFO -- "$torch" "$jobs/ranks.py")
  else
    claim="two ranks with half a GPU each run an all-reduce with NCCL"
    id=$(start --name ranks --tasks 2 --gpus 1 --gpu-share 0.5 --gpu-memory 4Gi --memory 8Gi -e NCCL_DEBUG=INFO -- "$torch" "$jobs/ranks.py" one)
    if [ -n "$id" ] && within 180 ended "$id" && logged "$id" 'Duplicate GPU detected'; then
      skip "$claim: this version of NCCL allows one rank on each GPU"
      return
    fi
  fi
  check "$claim" succeeds "$id" 180
  record_transports "$id"
}

part_roles() {
  local gpus trainers id user program claim="a torchrun trainer runs beside a role that does not train"
  needs_gpus 1 "a job with two roles" || return
  gpus=$(($(gpu_count) > 1))
  program=$(public_python)
  user=$(sandboxed_user "$program")
  cat >"$work/peers.yaml" <<EOF
name: peers
within: node
roles:
  - {name: trainer, ${user:+user: $user,} command: ["$program", "$jobs/probe.py", offer], resources: {gpus: 1}}
  - {name: rollout, ${user:+user: $user,} command: ["$program", "$jobs/probe.py", take], resources: {gpus: $gpus}}
EOF
  relay_job "as user ${user:-$(id -un 2>/dev/null)}, " "$(start "$work/peers.yaml")" 90
  needs_torch "$claim" || return
  trainers=$((gpus + 1))
  cat >"$work/roles.yaml" <<EOF
name: roles
within: node
roles:
  - name: trainer
    count: $trainers
    command: ["$torch", -m, torch.distributed.run, "$jobs/ranks.py"]
    resources: {gpus: 1, memory: 8Gi}
  - name: rollout
    command: [sleep, "20"]
    resources: {gpus: $(($(gpu_count) > trainers))}
EOF
  id=$(start "$work/roles.yaml")
  trains_together() { succeeds "$id" 120 && equal "$(job_log "$id" | grep -o 'rank 0 of [0-9]*')" "rank 0 of $trainers"; }
  check "$claim" trains_together
}
