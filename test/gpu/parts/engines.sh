# shellcheck shell=bash disable=SC2154 # the files of the script share variables
# Parts that run an inference engine behind the gateway. engine_client.py sends the requests.

model=${LLMOS_CHECK_MODEL:-Qwen/Qwen3-0.6B} adapter=${LLMOS_CHECK_ADAPTER:-}
slots=4 # concurrent requests of one data-parallel rank

part_llama() {
  await_installer
  local engines=${XDG_CACHE_HOME:-${HOME:-}/.cache}/llmos/engines # see deploy/jobs/engines.sh
  local program=${LLMOS_CHECK_LLAMA:-$engines/llama-server} gguf=${LLMOS_CHECK_GGUF:-$engines/smollm2/model.gguf}
  [ -x "$program" ] && [ -f "$gguf" ] || { skip "llama.cpp or its model is not installed$(install_problem); set LLMOS_CHECK_LLAMA and LLMOS_CHECK_GGUF"; return; }
  record llama.cpp "$program" --version
  check_engine llama.cpp 1 --cpu 1 --memory 2Gi -- "$program" --model "$gguf" --ctx-size 4096 --parallel "$slots"
}

# needs_engine NAME PROGRAM VARIABLE: sets $program and $ranks, or skips the part.
needs_engine() {
  program=$(command -v "$2") || { skip "$1 is not installed; add $2 to PATH, or set $3"; return 1; }
  needs_gpus 1 "$1" || return
  ranks=$(($(gpu_count) > 1 ? 2 : 1))
}

part_vllm() {
  local program ranks
  needs_engine vLLM "${LLMOS_CHECK_VLLM:-vllm}" LLMOS_CHECK_VLLM || return
  record vLLM "$program" --version
  check_engine vllm "$ranks" --gpus "$ranks" --memory "$((ranks * 10))Gi" -e "PATH=${program%/*}:$PATH" -- "$program" serve "$model" --enforce-eager --max-model-len 2048 \
    --max-num-seqs "$slots" --data-parallel-size "$ranks" ${adapter:+--enable-lora --max-lora-rank 64 --lora-modules "check-adapter=$adapter"}
}

part_sglang() {
  local program ranks
  needs_engine SGLang "${LLMOS_CHECK_SGLANG:-sglang}" LLMOS_CHECK_SGLANG || return
  record SGLang "$program" version
  check_engine sglang "$ranks" --gpus "$ranks" --memory "$((ranks * 10))Gi" -e "PATH=${program%/*}:$PATH" -- "$program" serve --model-path "$model" \
    --disable-decode-cuda-graph --disable-prefill-cuda-graph --context-length 2048 --max-running-requests "$slots" --data-parallel-size "$ranks" ${adapter:+--enable-lora --lora-paths "check-adapter=$adapter"}
}

# check_engine ENGINE RANKS FLAG... -- COMMAND...
check_engine() {
  local engine=$1 ranks=$2 name=check-$part claim="the engine becomes ready" id key engine_key engine_port
  shift 2
  key=$("$llmos" key create --name "$name" --queue default --quiet 2>/dev/null)
  engine_key=$("$python" -c 'import secrets; print(secrets.token_hex(16))')
  secret "$key"
  secret "$engine_key"
  id=$(submit serve --no-wait --name "$name" --model "$name" "$@" --api-key "$engine_key")
  [ -n "$id" ] || { fail "$claim" "$(head -n 1 "$logs/submit")"; return; }
  ready() { [ "$(query "[v['service']['ready'] for v in x['jobs'] if v['job']['id'] == '$id']" ps)" = 1 ]; }
  settled() { ready || ended "${id}_0"; }
  within 600 settled
  if ! ready; then
    { job_log "${id}_0" | tail -n 200; "$llmos" why "${id}_0"; } 2>&1 | detail
    if logged "${id}_0" 'LocalEntryNotFoundError\|GatedRepoError\|RepositoryNotFoundError\|couldn.t connect to .https://huggingface'; then
      skip "$claim: the engine cannot download $model; set LLMOS_CHECK_MODEL to a local directory"
    else
      fail "$claim" "the replica is $(state "${id}_0" | tr '[:upper:]' '[:lower:]'): $(job_log "${id}_0" | tail -n 1)"
    fi
    return
  fi
  pass "$claim"
  # shellcheck disable=SC2016 # the task's shell expands the variable
  engine_port=$("$llmos" exec "${id}_0" -- sh -c 'echo "$LLMOS_PORT_HTTP"' </dev/null 2>>"$logs/part-$part" | tr -dc 0-9)
  relay "" < <(GATEWAY_KEY=$key ENGINE_KEY=$engine_key timeout "$((deadline > SECONDS ? deadline - SECONDS : 1))" "$python" "$jobs/engine_client.py" \
    --engine "$engine" --gateway "$gateway" --replica "http://$address:$engine_port" --model "$name" --ranks "$ranks" --slots "$slots" \
    --adapter "$([ "$engine" = llama.cpp ] || echo "${adapter:+check-adapter}")" 2>&1)
  job_log "${id}_0" | tail -n 100 | detail
}
