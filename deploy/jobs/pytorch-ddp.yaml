# Runs your own train.py with PyTorch's DistributedDataParallel. The job has one task for each node,
# and torchrun starts one process for each GPU. torchrun needs no flags. In your script, call:
#
#   torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
#   torch.distributed.init_process_group("nccl", init_method="env://")
#
# Set count to the number of nodes, and gpus to the number of GPUs in a node.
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
    count: 2
    command: [torchrun, train.py]
    workdir: .                    # run in the directory of this file, which must contain train.py
    env: {NCCL_DEBUG: WARN}
    resources: {cpu: 16, memory: 128Gi, gpus: 4, gpu_memory: 40Gi}
    grace: 30s
