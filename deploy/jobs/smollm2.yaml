# Serves the small language model SmolLM2-135M-Instruct on CPUs with llama.cpp. Run `make engines`
# first to install the model and the engine. Any OpenAI client can then request the model smollm2
# through the llmos gateway.
#
#   llmos serve deploy/jobs/smollm2.yaml
#
# While llama-server loads the model, /health returns status 503. llama-server aborts its requests on
# SIGTERM, so llmos waits for a replica's requests to finish before it stops the replica.
name: smollm2
service:
  replicas: 2
command:
  - bin/engines/llama-server      # llmos adds the --host and --port flags
  - --model=bin/engines/smollm2/model.gguf
  - --alias=smollm2
  - --ctx-size=8192               # context size in tokens, shared by the concurrent requests
  - --parallel=4                  # maximum number of concurrent requests per replica
  - --threads=1
  - --embeddings                  # serve /v1/embeddings in addition to completions
  - --pooling=mean
  - --metrics                     # llmos reads these metrics to measure each replica's load
workdir: ../..                    # the repository root, relative to this file
resources: {cpu: 500m, memory: 1Gi}
