# shellcheck shell=bash disable=SC2154 # the files of the script share variables
# Parts that run several ranks on this host.

# record_transports ID: adds the speed and the transports of an NCCL job to the report.
record_transports() {
  record "NCCL in the job $1" echo "$(job_log "$1" | grep -o -e 'rank [0-9] of.*' -e 'via [A-Z].*' | sort -u | head -n 8)"
}

# gpu_link A B ARGUMENT...: prints the entry for two GPU indexes in a matrix of nvidia-smi topo.
gpu_link() {
  timeout 60 nvidia-smi topo "${@:3}" 2>/dev/null | awk -v a="$1" -v b="$2" '$1 == "GPU" a && $(a + 2) == "X" { print $(b + 2) }'
}

# expects_p2p ID: succeeds if the job's two GPUs support P2P, and are connected by NVLink or by PCI
# switches. Between more distant GPUs, NCCL's choice depends on the CPU (NCCL, NCCL_P2P_LEVEL).
expects_p2p() {
  local uuid indexes=()
  for uuid in $(job_log "$1" | grep 'task devices' | grep -o 'GPU-[0-9a-f-]*' | sort -u); do
    indexes+=("$(sed -n "s/^GPU \([0-9]*\):.*(UUID: $uuid).*/\1/p" "$logs/gpus")")
  done
  [ "${#indexes[@]}" = 2 ] || return
  [ "$(gpu_link "${indexes[@]}" -p2p r)" = OK ] || return
  [[ $(gpu_link "${indexes[@]}" -m) =~ ^(NV[0-9]+|PIX|PXB)$ ]]
}

# check_p2p CLAIM ID: checks that two ranks on this host use only NCCL's P2P transport.
check_p2p() {
  local transports
  transports=$(job_log "$2" | grep -o 'via \(P2P\|SHM\|NET\)' | cut -d ' ' -f 2 | sort -u | xargs)
  if [ "$transports" = P2P ]; then
    pass "$1"
  elif [ -z "$transports" ]; then
    skip "$1: NCCL's log names no transport"
  elif expects_p2p "$2"; then
    job_log "$2" | grep -e ' via ' -e P2P -e WARN | detail
    fail "$1" "NCCL uses ${transports// / and } although nvidia-smi reports P2P between the GPUs"
  else
    skip "$1: nvidia-smi reports no P2P over NVLink or a PCI switch between the GPUs"
  fi
}

part_ranks() {
  local id claim="two ranks on two GPUs run an all-reduce with NCCL"
  needs_gpus 1 "$claim" && needs_torch "$claim" || return
  if needs_gpus 2 "$claim"; then
    id=$(start --name torchrun --gpus 2 --memory 16Gi -e NCCL_DEBUG=INFO -- "$torch" -m torch.distributed.run "$jobs/ranks.py")
    check "torchrun runs an all-reduce with NCCL in one task with two GPUs" succeeds "$id" 180 &&
      check_p2p "NCCL uses P2P within a task" "$id"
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
  if check "$claim" succeeds "$id" 180 && [ "$(gpu_count)" -ge 2 ]; then
    check_p2p "NCCL uses P2P between two tasks on one host" "$id"
  fi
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
