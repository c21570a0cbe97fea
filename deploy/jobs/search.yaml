# Serves a custom model over plain HTTP. deploy/jobs/python/serve.py can serve any Python file that
# defines load() and predict(model, inputs). The model in this example, search.py, finds the
# paragraph of the documentation that answers a question. The service requires only Python 3.
#
#   llmos serve deploy/jobs/search.yaml
name: search
service:
  replicas: 2
  health: /health
command: [python3, deploy/jobs/python/serve.py, deploy/jobs/python/search.py, "--host=${LLMOS_HOST}", "--port=${LLMOS_PORT_HTTP}"]
workdir: ../..                    # the repository root, relative to this file
resources: {cpu: 100m, memory: 256Mi}
