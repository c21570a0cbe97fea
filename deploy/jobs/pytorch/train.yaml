name: train
count: 2                      # tasks, which start together
command: [python3, train.py]  # llmos sets RANK and MASTER_ADDR
workdir: .                    # uploaded unless the nodes share it
resources: {gpus: 1}          # for each task
retries: 3
checkpoint: {path: out}       # the cluster keeps what the script saves here
