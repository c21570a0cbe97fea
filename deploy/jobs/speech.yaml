# Trains a JAX model to recognize spoken digits. The data set has 240 clips from the espeak-ng speech
# synthesizer, in 24 combinations of voice, speed and pitch. Six of the 24 are held out for
# evaluation. With `framework: jax`, llmos sets the address of the JAX coordinator.
#
# Run `make frameworks` first to install JAX and generate the clips.
#
#   llmos run --follow deploy/jobs/speech.yaml
name: speech
framework: jax
retries: 3
lost_after: 10s
checkpoint: {keep: 3, ranks: first}
roles:
  - name: worker
    count: 2
    command: [bin/frameworks/wheels/bin/python, deploy/jobs/speech/train.py, --data, bin/frameworks/data/spoken-digits.npz, --steps, "200"]
    workdir: ../..
    env: {JAX_PLATFORMS: cpu, OMP_NUM_THREADS: 1, XLA_FLAGS: "--xla_cpu_multi_thread_eigen=false intra_op_parallelism_threads=1"}
    resources: {cpu: 500m, memory: 2Gi}
    grace: 5s
