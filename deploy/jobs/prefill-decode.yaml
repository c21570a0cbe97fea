# Serves a model with separate pools of prefill and decode engines, behind vLLM's own router.
#
# This file was never run. Its flags were checked only against the sources of vLLM 0.36.0 and
# vllm-router 0.1.17.
#
# Submit the job from a virtual or conda environment that has vllm, vllm-router and nixl, and that
# exists on every node:
#
#   llmos data push ./Qwen3-8B qwen3-8b
#   llmos run deploy/jobs/prefill-decode.yaml
#
# The router is the job's command, and runs until you stop the job. The job prints the router's URL,
# which can change when the router restarts. The router requires no API key, and the engines transfer
# the KV cache without encryption, so use a trusted network.
name: prefill-decode
ports: [router, metrics]
resources: {cpu: 4, memory: 4Gi}
retries: 10
command: |
  pools=
  for address in $(echo "$LLMOS_SERVICE_ADDRS_PREFILL" | tr , ' '); do pools="$pools --prefill http://$address"; done
  for address in $(echo "$LLMOS_SERVICE_ADDRS_DECODE" | tr , ' '); do pools="$pools --decode http://$address"; done
  echo "The router's URL is http://$MASTER_ADDR:$LLMOS_PORT_ROUTER/v1"
  exec vllm-router --vllm-pd-disaggregation --kv-connector nixl $pools \
    --host "$LLMOS_HOST" --port "$LLMOS_PORT_ROUTER" --prometheus-port "$LLMOS_PORT_METRICS"
services:
  - name: prefill
    command:
      - vllm                      # llmos adds the --host and --port flags
      - serve
      - ${LLMOS_INPUTS}/qwen3-8b
      - --served-model-name=qwen3-8b
      - '--kv-transfer-config={"kv_connector": "NixlConnector", "kv_role": "kv_producer"}'
    inputs: [qwen3-8b]
    ports: [http, nixl]
    # A prefill engine puts this address in its response, and the decode engine connects to it.
    # A replica has one task, so MASTER_ADDR is the address of the replica's own node.
    env: &nixl
      VLLM_NIXL_SIDE_CHANNEL_HOST: ${MASTER_ADDR}
      VLLM_NIXL_SIDE_CHANNEL_PORT: ${LLMOS_PORT_NIXL}
    resources: {cpu: 8, memory: 64Gi, gpus: 1}
    service: {replicas: 2}        # the router has a fixed list of engines, so do not autoscale
  - name: decode
    command:
      - vllm
      - serve
      - ${LLMOS_INPUTS}/qwen3-8b
      - --served-model-name=qwen3-8b
      - '--kv-transfer-config={"kv_connector": "NixlConnector", "kv_role": "kv_consumer"}'
    inputs: [qwen3-8b]
    ports: [http, nixl]
    env: *nixl
    resources: {cpu: 8, memory: 64Gi, gpus: 1}
    service: {replicas: 2}
