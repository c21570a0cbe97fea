# Teaches a tiny language model to reverse three digits, with GRPO on CPUs. Two rollout replicas
# generate the samples, and reload the trainer's weights after every step. docs/jobs/rl-example.md
# explains the example.
#
#   make frameworks
#   bin/frameworks/torch/bin/python deploy/jobs/grpo/make_model.py bin/grpo-base
#   llmos data push bin/grpo-base grpo-base
#   llmos run --follow deploy/jobs/grpo/grpo.yaml
name: grpo
command: [bin/frameworks/torch/bin/python, deploy/jobs/grpo/train.py, "${LLMOS_INPUTS}/grpo-base"]
workdir: ../../..                 # the repository root, relative to this file
inputs: [grpo-base]
env: {OMP_NUM_THREADS: 1}
resources: {cpu: 500m, memory: 1Gi}
retries: 3
checkpoint: {keep: 3}
services:
  - name: rollout
    command: [bin/frameworks/torch/bin/python, deploy/jobs/grpo/serve.py]
    workdir: ../../..
    inputs: [grpo-base]
    env: {OMP_NUM_THREADS: 1}
    resources: {cpu: 500m, memory: 1Gi}
    service:
      replicas: 2
      health: /health
      weights:
        initial: grpo-base        # version 0; each checkpoint of the trainer is the next version
        reload: /reload           # llmos posts to this path when a version has arrived
