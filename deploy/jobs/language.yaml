# Trains a small character-level transformer on the text of this repository, with PyTorch's
# DistributedDataParallel. Run `make frameworks` first to install PyTorch.
#
#   llmos run --follow deploy/jobs/language.yaml
name: language
framework: pytorch
retries: 3
lost_after: 10s
checkpoint: {keep: 3, ranks: first}  # only rank 0 saves; llmos replicates each checkpoint to another node
roles:
  - name: worker
    count: 2
    command: [bin/frameworks/torch/bin/python, deploy/jobs/language/train.py, --steps, "400"]
    workdir: ../..                # the repository root, relative to this file
    env: {OMP_NUM_THREADS: 1}
    resources: {cpu: 500m, memory: 1Gi}
    grace: 10s                    # time to save a checkpoint and exit after SIGTERM
