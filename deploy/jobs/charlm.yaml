# Trains a character-level language model on the text of this repository, with four ranks and one
# GPU per rank. The job needs only the binaries from `make build`.
#
# If a node or a rank fails, llmos restarts all ranks. Training resumes from the latest checkpoint
# if the agents run with --shared-dir.
#
#   llmos run deploy/jobs/charlm.yaml
name: charlm
retries: 3
lost_after: 10s
roles:
  - name: worker
    count: 4
    command: [bin/charlm, -steps, "400", -checkpoint-every, "25"]
    workdir: ../..                # the repository root, relative to this file
    resources: {cpu: 500m, memory: 256Mi, gpus: 1}
    grace: 10s                    # time to save a checkpoint and exit after SIGTERM
