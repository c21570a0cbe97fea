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
