# Serves a SavedModel with TensorFlow Serving, on CPUs or a GPU. The model directory must contain one
# subdirectory for each version of the model:
#
#   llmos data push ./digits digits         # contains digits/1/saved_model.pb, for example
#   llmos serve deploy/jobs/tensorflow-serving.yaml
#
# TensorFlow Serving opens its port after it has loaded the model.
name: digits
service:
  replicas: 2
  health: /v1/models/digits
inputs: digits
image: tensorflow/serving:2.19.0
ports: [http, grpc]
command:
  - tensorflow_model_server
  - --rest_api_port=${LLMOS_PORT_HTTP}
  - --port=${LLMOS_PORT_GRPC}
  - --model_name=digits
  - --model_base_path=/inputs/digits
  - --enable_batching
resources: {cpu: 2, memory: 4Gi}
