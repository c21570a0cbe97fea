# Two agents with two simulated GPUs each, on a node that has two CPUs and four GPUs.
server:
  storage: {size: 1Gi, className: servers}
  resources:
    requests: {cpu: 50m, memory: 128Mi}
agent:
  gpus: 2
  cpu: 1
  memory: 2Gi
  requests: {cpu: 100m}
  shmSize: 256Mi
  sharedClaim: shared
  nodeRetention: 10s
  terminationGracePeriodSeconds: 60
  extraArgs: [--devices=2xH100-80GB]
