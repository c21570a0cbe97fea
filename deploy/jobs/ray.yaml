# Runs a Ray cluster for the lifetime of one driver script. llmos starts the head and the workers
# together. The driver starts when all workers have joined, and the driver's exit code becomes the
# job's exit code.
#
# Ray must be installed on every node, so submit the job from a virtual or conda environment that
# includes Ray. Replace python/squares.py with your own driver. In the driver, ray.init() connects to
# the cluster automatically.
#
# Ray does not encrypt its connections, so use a trusted network. Even with usage statistics
# disabled, the Ray head queries cloud metadata endpoints and reports to Ray's developers that it runs.
#
#   llmos run --follow deploy/jobs/ray.yaml
name: ray
roles:
  - name: head                    # the head is rank 0, so it listens on $MASTER_ADDR:$MASTER_PORT
    workdir: .                    # run in the directory of this file
    resources: {cpu: 2, memory: 4Gi}
    ports: [node, objects, agent, dashboard, client]
    # For each task, CPUS is the number of cores, and STORE is the size of Ray's object store in bytes.
    env: &size {RAY_USAGE_STATS_ENABLED: 0, CPUS: 2, STORE: 500000000}
    command: &start
      - bash
      - -c
      - |
        IFS=, read -ra gpus <<<"$LLMOS_DEVICES"
        node=(--temp-dir="$TMPDIR/ray" --num-cpus="$CPUS" --num-gpus="${#gpus[@]}" --object-store-memory="$STORE"
          --node-manager-port="$LLMOS_PORT_NODE" --object-manager-port="$LLMOS_PORT_OBJECTS" --dashboard-agent-listen-port="$LLMOS_PORT_AGENT")
        export RAY_ADDRESS="$MASTER_ADDR:$MASTER_PORT"
        # The token grants access to the Ray cluster. It is a hash of the key that all tasks of this
        # attempt share, so Ray never receives the key itself.
        export RAY_AUTH_TOKEN="$({ echo ray; cat "$LLMOS_ATTEMPT_KEY_FILE"; } | sha256sum | cut -d' ' -f1)"
        head_is_there() { (: <"/dev/tcp/$MASTER_ADDR/$MASTER_PORT") 2>/dev/null; }
        if [ "$LLMOS_ROLE" = worker ]; then
          until head_is_there; do sleep 1; done
          ray start --address="$RAY_ADDRESS" "${node[@]}" || exit
          while head_is_there; do sleep 1; done
          exit 0                  # the driver has exited, and its exit code decides the job's result
        fi
        ray start --head --node-ip-address="$MASTER_ADDR" --port="$MASTER_PORT" "${node[@]}" \
          --dashboard-port="$LLMOS_PORT_DASHBOARD" --ray-client-server-port="$LLMOS_PORT_CLIENT" || exit
        python -c 'if True:
          import os, ray, time
          ray.init(log_to_driver=False)
          while sum(node["Alive"] for node in ray.nodes()) < int(os.environ["WORLD_SIZE"]):
              time.sleep(0.5)' || exit
        exec python python/squares.py
  - name: worker
    count: 2
    workdir: .
    resources: {cpu: 2, memory: 4Gi}
    ports: [node, objects, agent]
    env: *size
    command: *start
