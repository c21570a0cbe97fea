# shellcheck shell=bash disable=SC2154,SC2034 # the files of the script share variables
# Parts that run tasks on GPUs through the driver's library, without PyTorch.

part_tested() {
  "$llmos" test first >"$logs/tested" 2>&1
  local status=$?
  detail <"$logs/tested"
  check "llmos test succeeds" equal "exit code $status" "exit code 0" || "$llmos" repair first 2>&1 | detail # The other parts need the node.
  check "llmos test passes every GPU" equal "$(grep -c '^passed  *device' "$logs/tested")" "$(devices "d['id']" | wc -l)"
}

part_numbers() {
  local id
  needs_gpus 1 "GPU numbering" || return
  id=$(hold one 1e9 1 --gpus 1)
  check "a job sees only its allocated GPU, as number 0" succeeds "$id" 60 || return
  check "CUDA_VISIBLE_DEVICES is a number" logged "$id" 'CUDA_VISIBLE_DEVICES [0-9][0-9]*$'
  needs_gpus 2 "a job on two GPUs sees both" || return
  check "a job on two GPUs sees both" succeeds "$(hold two 1e9 1 --gpus 2)" 60
}

part_shares() {
  local one two id claim="the agent measures the GPU memory that the jobs use"
  needs_gpus 1 "GPU sharing" || return
  one=$(hold half-one 1000000000 150 --gpus 1 --gpu-share 0.5 --gpu-memory 4Gi)
  two=$(hold half-two 1100000000 150 --gpus 1 --gpu-share 0.5 --gpu-memory 4Gi)
  both_run() { logged "$one" ^holds && logged "$two" ^holds && is "$one" RUNNING && is "$two" RUNNING; }
  check "two jobs with half a GPU each run at the same time" within 40 both_run
  gpu_of() { job_log "$1" | sed -n 's/.*granted \([^ ]*\).*/\1/p'; }
  check "both jobs use the same GPU" equal "$(gpu_of "$one")" "$(gpu_of "$two")"
  used() { query "max([int(d['memory_used_bytes']) for n in x['nodes'] for d in (n['sample'] or {}).get('devices', [])] or [-1])" devices; }
  measured() { [ "$(used)" -ge 2000000000 ]; }
  # An agent reports device usage only every 15 seconds, so the jobs keep their memory until they get a signal.
  if within 60 measured; then
    pass "$claim"
  elif [ "$(used)" = -1 ]; then
    skip "$claim: the driver does not report memory usage"
  else
    fail "$claim" "the agent reports $(used) bytes"
  fi
  for id in "$one" "$two"; do "$llmos" signal "$id" USR1 2>&1 | detail; done
  check "the first job succeeds" succeeds "$one" 60
  check "the second job succeeds" succeeds "$two" 60
}

part_watchdog() {
  local id
  needs_host_pids "the GPU memory limit" && needs_gpus 1 "the GPU memory limit" || return
  id=$(hold greedy 6000000000 120 --gpus 1 --gpu-share 0.25 --gpu-memory 2Gi)
  check "a job that exceeds its GPU memory allocation fails" within 60 is "$id" FAILED
  names_limit() { "$llmos" why "$id" | tee -a "$logs/part-$part" | grep 'but only .* was allocated'; }
  check "llmos why names the allocation" names_limit
}

part_stranger() {
  local claim="a GPU is blocked while a process outside llmos uses its memory"
  needs_host_pids "$claim" || return
  # CUDA can number the GPUs in another order than the agent, so the process gets a UUID.
  CUDA_VISIBLE_DEVICES=$(devices "d['id']" "d['health'] == 'DEVICE_HEALTH_OK'" | sed -n 1p) \
    "$python" "$jobs/hold.py" "$libcuda" 4000000000 60 >>"$logs/part-$part" 2>&1 &
  stranger=$!
  check "$claim" within 50 blocked
  local status=$?
  stop_process "$stranger"
  stranger=''
  [ $status != 0 ] || check "the GPU is available again after the process exits" within 60 unblocked
}

part_restart() {
  local id many beats
  needs_gpus 1 "an agent restart" || return
  id=$(hold steady 1e9 15 --gpus 1)
  within 40 logged "$id" ^beat
  many=$(start --name many --array 40 --cpu 100m --memory 64Mi -- sh -c 'sleep 0.5')
  kill -KILL "$agent"
  wait "$agent" 2>/dev/null
  start_agent
  check "40 short jobs succeed although the agent was killed" succeeds "$many" 120
  check "a job on a GPU succeeds although the agent was killed" succeeds "$id" 90
  beats=$(job_log "$id" | sed -n 's/^done after //p')
  check "the GPU job ran once, and its log has every line once" equal \
    "$(job_log "$id" | grep -c '^pid ')/$(job_log "$id" | grep '^beat' | sort -u | wc -l)/$(job_log "$id" | grep -c '^beat')" "1/$beats/$beats"
}
