# Runs JupyterLab on a GPU node. `llmos notebook --gpus 1` does the same without a job file. Use a
# job file for a configuration that your team starts often.
#
# JupyterLab listens only on the node's loopback address. The second command opens JupyterLab in
# your browser, and you can repeat that command to reconnect:
#
#   llmos run deploy/jobs/jupyterlab.yaml
#   llmos notebook jupyterlab
#
# The nodes need JupyterLab, either in the environment that you submit from or in a container image.
name: jupyterlab
may: [submit]                     # lets a notebook run functions on other nodes with llmos.submit
resources: {cpu: 2, memory: 8Gi, gpus: 1}
workdir: .                        # notebooks are stored in the directory of this file
ports: [notebook]                 # llmos assigns a free port, so several notebooks can share a node
command:
  - /bin/sh
  - -c
  - |
    # The token grants access to Jupyter. It is derived from the attempt's key, so it appears in no command line.
    export JUPYTER_TOKEN="$({ echo notebook; cat "$LLMOS_ATTEMPT_KEY_FILE"; } | sha256sum | cut -c1-48)"
    if command -v jupyter-lab >/dev/null; then
      set -- jupyter-lab
    elif command -v jupyter-notebook >/dev/null; then
      set -- jupyter-notebook
    else
      echo "JupyterLab is not installed on node $LLMOS_NODE_NAME; run pip install jupyterlab on that node, or use --image with an image that includes JupyterLab" >&2
      exit 127
    fi
    [ "$(id -u)" != 0 ] || set -- "$@" --allow-root
    exec "$@" --no-browser --ip=127.0.0.1 --port="$LLMOS_PORT_NOTEBOOK" --ServerApp.port_retries=0
