# Serves a model that is too large for one node, with SGLang. Each replica runs on two nodes with
# eight GPUs each. llmos starts both tasks together, and restarts both if either node fails.
#
#   llmos data push ./DeepSeek-V3 deepseek-v3
#   llmos serve deploy/jobs/sglang.yaml
#
# The first task serves inference requests, and the second task serves only /health. After SIGTERM,
# SGLang finishes the requests that are in progress.
name: sglang
service:
  replicas: 1
  models: [deepseek-v3]
count: 2                          # number of tasks per replica
spread: node
within: rack                      # use nodes in one rack, because every token needs network traffic
inputs: deepseek-v3
image: lmsysorg/sglang:v1.0.1
ports: [http]
command:
  - python3                       # llmos adds --port, --host and --enable-metrics
  - -m
  - sglang.launch_server
  - --model-path=/inputs/deepseek-v3
  - --served-model-name=deepseek-v3
  - --tp=16                       # tensor parallelism across the 16 GPUs of both tasks
  - --nnodes=${WORLD_SIZE}
  - --node-rank=${RANK}
  - --dist-init-addr=${MASTER_ADDR}:${MASTER_PORT}
resources: {cpu: 32, memory: 512Gi, gpus: 8, gpu_model: H100-80GB|H200}
grace: 2m
