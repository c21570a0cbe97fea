# A hierarchy of queues. A quota guarantees resources to a queue. Sibling queues can borrow unused
# quota, and llmos reclaims the borrowed resources when the owner needs them. Capacity that no quota
# guarantees is divided among the queues in proportion to their weights.
#
#   llmos queue apply deploy/jobs/queues.yaml
#   llmos queue ls
#   llmos run --queue vision/detection --gpus 1 -- python train.py
queues:
  - name: vision
    weight: 3
    quota: {gpu: 2}                 # 2 GPUs are guaranteed to vision and its child queues together
    children:
      - name: detection
        quota: {gpu: {nominal: 1, borrow: 2, lend: all}}
      - name: tracking              # has no quota, so it gets a weighted share of vision's capacity
        weight: 2
  - name: language
    quota: {gpu: 2, memory: 64Gi}   # uses the defaults, borrow: any and lend: all
    user_gpus_max: 2                # each user can have at most 2 GPUs allocated at a time
    priority_max: high
    # Log retention (default: 7d and 10Gi). The size limit applies to each node and to the log store.
    logs: {keep: 30d, size: 20Gi}
