# A model that no node holds alone, by SGLang: one replica is a gang of two nodes with eight GPUs each.
# It is placed whole or not at all, and started again whole when one of them is lost.
#
#   llmos data push ./DeepSeek-V3 deepseek-v3
#   llmos serve deploy/jobs/sglang.yaml
#
# The first task answers requests; the other only /health. On SIGTERM SGLang finishes its answers.
name: sglang
service:
  replicas: 1
  models: [deepseek-v3]
count: 2                          # tasks of a replica
spread: node
within: rack                      # each token crosses the network
inputs: deepseek-v3
image: lmsysorg/sglang:v1.0.1
ports: [http]
command:
  - python3                       # llmos adds --port, --host and --enable-metrics
  - -m
  - sglang.launch_server
  - --model-path=/inputs/deepseek-v3
  - --served-model-name=deepseek-v3
  - --tp=16                       # GPUs of all tasks
  - --nnodes=${WORLD_SIZE}
  - --node-rank=${RANK}
  - --dist-init-addr=${MASTER_ADDR}:${MASTER_PORT}
resources: {cpu: 32, memory: 512Gi, gpus: 8, gpu_model: H100-80GB|H200}
grace: 2m
