# Runs your own train.py with PyTorch's DistributedDataParallel. You do not need torchrun, because
# llmos sets RANK, LOCAL_RANK, WORLD_SIZE, LOCAL_WORLD_SIZE, MASTER_ADDR, MASTER_PORT and
# CUDA_VISIBLE_DEVICES for each task. In your script, call:
#
#   torch.distributed.init_process_group("nccl", init_method="env://")
#
# CUDA_VISIBLE_DEVICES lists only the task's own GPUs. Each task here has one GPU, so use cuda:0.
#
# Save checkpoints only on rank 0. Write each checkpoint to a temporary name in
# $LLMOS_CHECKPOINT_DIR, and then use os.rename to give it a name that contains the step, such as
# step-1200.pt. After a failure, a preemption or the loss of a host, $LLMOS_RESUME contains the path
# of the latest checkpoint on every rank.
#
# Every node needs Python and PyTorch, unless the directory of this file lists them in a file such
# as requirements.txt and llmos uploads the directory. PyTorch does not encrypt its connections, so
# use a trusted network.
name: ddp
retries: 2
checkpoint: {every: 10m, keep: 3, ranks: first}
roles:
  - name: worker
    count: 8
    command: [/usr/bin/env, python3, train.py]
    workdir: .                    # run in the directory of this file, which must contain train.py
    env: {NCCL_DEBUG: WARN}
    resources: {cpu: 4, memory: 32Gi, gpus: 1, gpu_memory: 40Gi}
    grace: 30s
