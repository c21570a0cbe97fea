# Runs a Ray cluster for the lifetime of one driver script. The driver starts when all three tasks
# have joined the cluster, and the driver's exit code becomes the job's exit code.
#
# Ray must be installed on every node, so submit the job from a virtual or conda environment that
# includes Ray. Replace python/squares.py with your own driver. In the driver, ray.init() connects to
# the cluster automatically.
#
# Ray does not encrypt its connections, so use a trusted network. Even with usage statistics
# disabled, the Ray head queries cloud metadata endpoints and reports to Ray's developers that it runs.
#
#   llmos run --follow deploy/jobs/ray.yaml
name: ray
framework: ray
count: 3
workdir: .                        # run in the directory of this file
command: [python, python/squares.py]
resources: {cpu: 2, memory: 4Gi}  # for each task
