# Trains a tiny PyTorch model 12 times, to show how llmos compares runs. One run diverges, and one
# run crashes. The tasks need Python with the packages torch, tensorboard and llmos.
#
#   llmos run --wait deploy/jobs/sweep.yaml
#   llmos runs sweep
#   llmos why sweep
#   llmos tensorboard sweep
name: sweep
command: [python3, train.py, "--lr=${LLMOS_PARAM_LR}", "--width=${LLMOS_PARAM_WIDTH}"]
workdir: sweep                    # relative to this file
code: upload                      # each run writes into its own copy of the directory
resources: {cpu: 500m, memory: 1Gi}
sweep:
  runs:
    - {lr: 0.003, width: 8}
    - {lr: 0.003, width: 32}
    - {lr: 0.01, width: 8}
    - {lr: 0.01, width: 32}
    - {lr: 0.03, width: 8}
    - {lr: 0.03, width: 32}
    - {lr: 0.1, width: 8}
    - {lr: 0.1, width: 32}
    - {lr: 0.2, width: 8}
    - {lr: 0.2, width: 32}
    - {lr: 50, width: 32}         # diverges
    - {lr: 0.1, width: -1}        # crashes
  metric: val_loss
  parallel: 2
