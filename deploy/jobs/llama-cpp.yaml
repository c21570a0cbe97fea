# Serves a GGUF model on a GPU with llama.cpp. First upload the weights as an artifact, which the
# nodes then download from each other:
#
#   llmos data push qwen3-8b.gguf qwen3-8b
#   llmos serve deploy/jobs/llama-cpp.yaml
name: llama-cpp
service:
  replicas: 1..4                  # autoscale between 1 and 4 replicas
  models: [qwen3-8b]
inputs: qwen3-8b
image: ghcr.io/ggml-org/llama.cpp:server-cuda
command:
  - /app/llama-server             # llmos adds the --host and --port flags
  - --model=/inputs/qwen3-8b/qwen3-8b.gguf
  - --alias=qwen3-8b
  - --gpu-layers=999              # load all model layers onto the GPU
  - --parallel=8                  # maximum number of concurrent requests per replica
  - --ctx-size=65536              # context size in tokens, shared by the concurrent requests
  - --flash-attn=on
  - --metrics
resources: {cpu: 4, memory: 16Gi, gpus: 1}
