# Serves a safetensors model with vLLM on four GPUs of one node. First upload the weights as an
# artifact:
#
#   llmos data push ./Qwen3-32B qwen3-32b
#   llmos serve deploy/jobs/vllm.yaml
#
# vLLM opens its port only after it has loaded the model and captured its CUDA graphs, which takes
# minutes. /health then returns status 200 while the engine runs.
#
# vLLM aborts its requests on SIGTERM, unless --shutdown-timeout is set. llmos therefore waits for a
# replica's requests to finish before it stops the replica.
name: vllm
service:
  replicas: 1..4
  models: [qwen3-32b]
  health:
    ready: /health
    # llmos restarts an engine that stops responding.
    live: {http: /health, every: 10s, timeout: 10s, failures: 6}
  scale: {queue_time: 500ms, outstanding: 64}
inputs: qwen3-32b
image: vllm/vllm-openai:v0.36.0
command:
  - vllm                          # llmos adds the --host and --port flags
  - serve
  - /inputs/qwen3-32b
  - --served-model-name=qwen3-32b
  - --tensor-parallel-size=4      # split the model across the replica's 4 GPUs
  - --max-num-seqs=128            # maximum number of concurrent requests per replica
  - --gpu-memory-utilization=0.92
resources: {cpu: 16, memory: 128Gi, gpus: 4, gpu_model: A100-80GB|H100-80GB}
