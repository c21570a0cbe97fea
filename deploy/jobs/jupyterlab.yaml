# JupyterLab on a node, with devices of its own. `llmos notebook --gpus 1` does the same in one line; a file is for what a team
# starts again and again. It listens on the node's loopback alone, and this opens it, as often as you like:
#
#   llmos run deploy/jobs/jupyterlab.yaml
#   llmos notebook jupyterlab
#
# JupyterLab comes from the environment that you submit from, or from an image: the nodes must have one of them.
name: jupyterlab
may: [submit]                     # llmos.submit in a notebook sends functions to other nodes
resources: {cpu: 2, memory: 8Gi, gpus: 1}
workdir: .                        # its notebooks are in the folder of this file
ports: [notebook]                 # chosen by llmos, so that several run on one node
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
