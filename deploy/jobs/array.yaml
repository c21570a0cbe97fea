# A job array of 12 jobs, of which at most 4 run at the same time. Each job reads its index
# (0 to 11) from the environment variable LLMOS_ARRAY_INDEX.
#
#   llmos run --wait deploy/jobs/array.yaml
#   llmos logs sweep_7                      # show the output of index 7
#   llmos ps --copies                       # list each job of the array in a separate row
name: sweep
array: {count: 12, parallel: 4}
command: |
  echo "copy $LLMOS_ARRAY_INDEX of $LLMOS_ARRAY_COUNT: learning rate 1e-$LLMOS_ARRAY_INDEX"
resources: {cpu: 50m, memory: 32Mi}
time_limit: 10m
