# Serves a model repository with NVIDIA's Triton Inference Server, which supports many frameworks:
#
#   llmos data push ./model_repository models
#   llmos serve deploy/jobs/triton.yaml
#
# Clients use Triton's own HTTP API. The llmos gateway forwards those requests as plain HTTP.
name: triton
service:
  replicas: 1..4
inputs: models
image: nvcr.io/nvidia/tritonserver:25.10-py3
ports: [http, grpc, metrics]
command:
  - tritonserver
  - --model-repository=/inputs/models
  - --http-address=${LLMOS_HOST}
  - --grpc-address=${LLMOS_HOST}
  - --metrics-address=${LLMOS_HOST}
  - --http-port=${LLMOS_PORT_HTTP}
  - --grpc-port=${LLMOS_PORT_GRPC}
  - --metrics-port=${LLMOS_PORT_METRICS}
  - --strict-readiness=true       # /v2/health/ready returns 200 only when all models are loaded
  - --exit-timeout-secs=30        # after SIGTERM, Triton has 30 seconds to finish its requests
resources: {cpu: 8, memory: 32Gi, gpus: 1}
grace: 40s
