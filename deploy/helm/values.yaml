# See docs/admin/kubernetes.md.

image:
  repository: localhost/llmos
  tag: ""                       # default: the chart's version, with "_" instead of "+"
  pullPolicy: IfNotPresent
imagePullSecrets: []

clusterDomain: cluster.local    # the DNS domain of the Kubernetes cluster

server:
  replicas: 3                   # 1, 3 or 5
  antiAffinity: preferred       # "required" never places two servers on one Kubernetes node
  storage:                      # Kubernetes does not allow changes after the installation
    size: 10Gi
    className: null             # null selects the default storage class
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  extraArgs: []                 # more flags for llmos server
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []

agent:
  replicas: 2
  image: ""                     # the full name of an image with your frameworks; default: the image above
  gpus: 1                       # for each pod
  gpuResource: nvidia.com/gpu
  cpu: 4                        # the limits of each pod, which the agent offers to jobs
  memory: 16Gi
  requests: {}                  # lower requests for cpu and memory; default: the limits
  extraResources: {}            # other extended resources, such as RDMA devices
  shmSize: 8Gi                  # files in /dev/shm count toward the pod's memory
  dataVolume: {}                # a volume source for logs, checkpoints, artifacts and caches; default: an emptyDir
  sharedClaim: ""               # an existing ReadWriteMany claim for --shared-dir
  terminationGracePeriodSeconds: 120   # the agent drains its node for up to 10 seconds less
  nodeRetention: 2m             # sets the cluster's ephemeral_retention; "" leaves the setting unchanged
  runtimeClassName: ""          # "nvidia" if NVIDIA's runtime is not the default runtime
  trustedQueues: []             # queues whose members may run jobs, which the pods cannot isolate; "/" means all
  extraArgs: []                 # more flags for llmos agent
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations:
    - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}

gateway:
  type: ClusterIP
  port: 7380
  annotations: {}
