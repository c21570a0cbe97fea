# shellcheck shell=bash disable=SC2154 # the files of the script share variables
# Parts that compare the agent's view of the host with nvidia-smi and the kernel.

smi() { timeout 60 nvidia-smi "$@"; }

part_host() {
  "$llmos" agent --check --config "$work/agent.yaml" --data-dir "$work/agent" --listen "127.0.0.1:$((port + 3))" --port-range "$task_ports" >"$logs/host" 2>&1
  local status=$? summary
  summary=$(tail -n 1 "$logs/host")
  if [ $status = 0 ]; then pass "llmos agent --check: $summary"; else fail "llmos agent --check" "$summary"; fi
}

part_inventory() {
  smi_devices() { # MIG slices, and GPUs without MIG
    smi -L | grep -o 'MIG-[0-9a-f-]*'
    smi --query-gpu=uuid,mig.mode.current --format=csv,noheader | grep -v ', Enabled' | cut -d , -f 1
  }
  check "the devices are those of nvidia-smi" equal "$(devices "d['id']" | sort)" "$(smi_devices | only_visible 3 | sort)"
  check "each device has a PCI address" equal "$(devices "bool(d['bus_id'])" | sort -u)" True
}

part_models() {
  local id model bytes want
  needs_gpus 1 "GPU model names" || return
  read -r id model bytes <<<"$(devices "'%s %s %s' % (d['id'], d['model'], d['memory_bytes'])" "$whole_gpu")"
  want=$(smi --query-gpu=uuid,memory.total --format=csv,noheader,nounits | sed -n "s/^$id, //p")
  if [[ $want =~ ^[0-9]+$ ]]; then
    check "the memory size of $model is that of nvidia-smi" equal "$((bytes >> 20)) MiB" "$want MiB"
  else # GB10 uses the host's memory.
    check "$model, for which nvidia-smi reports no memory size, has unified memory" equal "$(devices "d['unified_memory']" "d['id'] == '$id'")" True
  fi
  for want in "$model" "${model%-*GB}"; do
    check "a job that requests the model $want runs" succeeds "$(start --gpus 1 --gpu-model "$want" -- true)" 60
  done
  rejected() { [ -z "$(start --gpus 1 --gpu-model "$1" -- true)" ] && grep 'no node has that model' "$logs/submit"; }
  check "a job that requests another size of the model is rejected" rejected "${model%-*GB}-1GB"
}

part_domain() {
  local want label
  smi -q >"$logs/smi" || { skip "the label nvlink_domain: nvidia-smi -q failed"; return; }
  grep -i -A 5 '^ *Fabric' "$logs/smi" | detail
  want=$(awk -F ' *: *' 'tolower($1) ~ /cliqueid/ { clique = $2 } tolower($1) ~ /clusteruuid/ && $2 ~ /^[0-9a-f-]+$/ && $2 ~ /[1-9a-f]/ { print $2 "." clique }' "$logs/smi" | sort -u)
  label=$(node "n['labels'].get('nvlink_domain', 'none')")
  if [ "$(grep -c . <<<"$want")" != 1 ]; then
    check "a host that is not in one NVLink domain has no label nvlink_domain" equal "$label" none
    skip "the value of the label nvlink_domain: the host is not in one multi-node NVLink domain"
    return
  fi
  check "the label nvlink_domain has the cluster UUID and clique ID of nvidia-smi" equal "$label" "$want" || return
  check "a job with --within nvlink_domain runs" succeeds "$(start --within nvlink_domain -- true)" 60
}

part_rows() {
  local id pending failed reasons bad=0 good=0 blamed=''
  while IFS=', ' read -r id pending failed; do
    reasons=$(devices "d['health'] + ' ' + d['reason']" "'$id' in (d['id'], d['parent'])")
    case $pending/$failed in
    Yes/* | 1/* | */Yes | */1)
      bad=$((bad + 1))
      unavailable() { echo "the agent reports: $reasons" && [ -n "$reasons" ] && ! grep -q DEVICE_HEALTH_OK <<<"$reasons"; }
      check "$id, which has a pending or failed row remapping, accepts no tasks" unavailable
      ;;
    No/No | 0/0)
      good=$((good + 1))
      ! grep -qi remap <<<"$reasons" || blamed+=" $id"
      ;;
    esac
  done < <(smi --query-remapped-rows=gpu_uuid,remapped_rows.pending,remapped_rows.failure --format=csv,noheader 2>/dev/null | only_visible 2)
  if [ $((bad + good)) = 0 ]; then
    skip "row remapping: nvidia-smi does not report remapped rows for these GPUs"
    return
  fi
  [ $good = 0 ] || check "the agent reports no row remapping for GPUs that have none" equal "${blamed:-none}" none
  [ $bad != 0 ] || skip "a GPU with a pending or failed row remapping accepts no tasks: the host has no such GPU"
}

blocked() { devices "d['health']" | grep -q BLOCKED; }
unblocked() { devices "d['health']" >"$logs/health" && ! grep BLOCKED "$logs/health"; }

# On GH200 and GB200, a GPU's memory is a NUMA node without CPUs, and can hold page cache.
part_pagecache() {
  local claim="page cache in GPU memory does not block a GPU" nodes=${LLMOS_CHECK_NUMA_DIR:-/sys/devices/system/node} dir kib host_kib=0 gpu_node=''
  meminfo() { awk -v key="$2:" '$3 == key { print $4 }' "$1/meminfo"; }
  for dir in "$nodes"/node[0-9]*; do
    kib=$(meminfo "$dir" MemTotal 2>/dev/null)
    if grep -qs . "$dir/cpulist"; then host_kib=$((host_kib + kib)); elif [ "${kib:-0}" -gt 0 ]; then gpu_node=$dir; fi
  done
  if [ -z "$gpu_node" ] || ! grep -Eq 'GH200|GB[23]00' "$logs/gpus"; then
    skip "$claim: the GPU memory is not a NUMA node, as it is on GH200 and GB200"
    return
  fi
  at_most() { echo "the node has $1 bytes, and the CPUs have $2 bytes" && [ "$1" -le "$2" ]; }
  check "the node's memory capacity excludes GPU memory" at_most "$(node "n['memory_bytes']")" $((host_kib << 10))
  ! has_hidden_gpus || { skip "$claim: CUDA_VISIBLE_DEVICES hides some GPUs, and the check could fill the memory of a hidden GPU"; return; }
  command -v numactl >/dev/null || { skip "$claim: numactl is not installed"; return; }
  unblocked >/dev/null || { skip "$claim: a GPU is already blocked"; return; }
  # The file is in /var/tmp because /tmp can be a tmpfs. The file is deleted while it is open, so
  # that an interrupted run leaves nothing behind.
  local file fd
  file=$(mktemp /var/tmp/llmos-check.XXXXXX) && exec {fd}>"$file" && rm "$file" || { skip "$claim: cannot create a file in /var/tmp"; return; }
  numactl --membind="${gpu_node##*node}" dd if=/dev/zero bs=1M count=3072 conv=fsync 2>>"$logs/part-$part" 1>&"$fd"
  if [ "$(meminfo "$gpu_node" FilePages)" -lt $((2 << 20)) ]; then
    skip "$claim: could not put 2 GiB of page cache into ${gpu_node##*/}"
  elif within 50 blocked || out_of_time; then
    fail "$claim" "$(devices "d['reason']" "'BLOCKED' in d['health']" | sed -n 1p)"
  else
    check "$claim" unblocked
  fi
  exec {fd}>&-
}
