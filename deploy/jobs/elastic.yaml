# An elastic job, which runs with 2 to 8 ranks depending on the free capacity. llmos shrinks the job
# when other jobs need the GPUs, and grows the job when GPUs become free.
#
# Each resize restarts the job, and a training script then resumes from its latest checkpoint. The
# `checkpoint` field gives the save interval and the restart time, from which the scheduler estimates
# the cost of a resize. After each restart, RANK and WORLD_SIZE reflect the new number of ranks.
#
#   llmos plan deploy/jobs/elastic.yaml     # preview the nodes and the number of ranks
#   llmos run deploy/jobs/elastic.yaml
name: elastic
count: 2..8
command: |
  echo "rank $RANK of $WORLD_SIZE"
  for step in $(seq 1 60); do
    echo "@llmos step=$step steps=60"
    sleep 1
  done
resources: {cpu: 100m, memory: 64Mi, gpus: 1}
expected: 2m
checkpoint: {every: 20s, restart: 2s}
retries: 2
