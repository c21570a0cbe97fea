# Runs VS Code on a GPU node with code-server (https://github.com/coder/code-server), for use in a
# browser. code-server listens only on the node's loopback address. The job's log shows the
# commands that forward the port to your machine and print the password:
#
#   llmos run deploy/jobs/code-server.yaml
#   llmos logs code-server
#
# Install code-server on the node, or set `image` to a container image that includes code-server.
name: code-server
may: [submit]                     # lets you use llmos run and llmos.submit in the editor's terminals
resources: {cpu: 2, memory: 8Gi, gpus: 1}
workdir: .                        # the directory that the editor opens
ports: [editor]                   # llmos assigns a free port, so several editors can share a node
command:
  - /bin/sh
  - -c
  - |
    if ! command -v code-server >/dev/null; then
      echo "code-server is not installed on node $LLMOS_NODE_NAME; install code-server on that node, or use an image that includes code-server" >&2
      exit 127
    fi
    # The password grants access to the editor. It is derived from the attempt's key, so it
    # appears in no command line.
    export PASSWORD="$({ echo editor; cat "$LLMOS_ATTEMPT_KEY_FILE"; } | sha256sum | cut -c1-48)"
    (umask 077 && echo "$PASSWORD" >"$HOME/password")
    echo "llmos forward $LLMOS_JOB_ID 8443:$LLMOS_PORT_EDITOR    # then open http://127.0.0.1:8443"
    echo "llmos exec $LLMOS_JOB_ID -- sh -c 'cat \"\$HOME/password\"'"
    exec code-server --bind-addr "127.0.0.1:$LLMOS_PORT_EDITOR" --auth password --disable-telemetry --disable-update-check .
