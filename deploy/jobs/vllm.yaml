# A model of safetensors by vLLM, spread over the GPUs of a node. The weights are an artifact:
#
#   llmos data push ./Qwen3-32B qwen3-32b
#   llmos serve deploy/jobs/vllm.yaml
#
# vLLM opens its port only when the model is loaded and its graphs are made, which takes minutes; then
# /health says 200 while the engine lives. On SIGTERM it cuts its answers (unless --shutdown-timeout is
# set), but llmos has let it finish them by then.
name: vllm
service:
  replicas: 1..4
  models: [qwen3-32b]
  health:
    ready: /health
    live: {http: /health, every: 10s, timeout: 10s, failures: 6}  # an engine that hangs is started anew
  scale: {queue_time: 500ms, outstanding: 64}
inputs: qwen3-32b
image: vllm/vllm-openai:v0.36.0
command:
  - vllm                          # llmos adds its --port
  - serve
  - /inputs/qwen3-32b
  - --served-model-name=qwen3-32b
  - --tensor-parallel-size=4      # one rank a GPU
  - --max-num-seqs=128            # requests that a replica works on at a time
  - --gpu-memory-utilization=0.92
resources: {cpu: 16, memory: 128Gi, gpus: 4, gpu_model: A100-80GB|H100-80GB}
