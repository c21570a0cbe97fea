# Runs one server and one agent on a host with NVIDIA GPUs. See docs/admin/kubernetes.md.
name: llmos

x-llmos: &llmos
  image: ${LLMOS_IMAGE:-localhost/llmos:0.0.0}   # `make packages` replaces the version
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  server:
    <<: *llmos
    hostname: server
    # The server creates a cluster only while its volume has no identity.
    entrypoint: [bash, -c, 'test -e /var/lib/llmos/server/identity.json || set -- "$$@" --bootstrap; exec llmos server "$$@"', llmos]
    command: [--data-dir=/var/lib/llmos/server, --advertise=server]
    environment: {LLMOS_CLIENT_DIR: /var/lib/llmos/client}
    ports: ["127.0.0.1:7300:7300", "127.0.0.1:7380:7380"]
    volumes: ["server:/var/lib/llmos"]
    tmpfs: [/tmp]
    healthcheck: {test: [CMD, llmos, status], interval: 5s, timeout: 15s, start_period: 60s}
    stop_grace_period: 45s
    restart: unless-stopped

  # This service creates a single-use token, and exits. The agent uses the token only at its first start.
  token:
    <<: *llmos
    entrypoint: [bash, -c, "umask 027; llmos token create --role agent --quiet >/run/llmos/agent.token"]
    environment: {LLMOS_CLIENT_DIR: /var/lib/llmos/client}
    volumes: ["server:/var/lib/llmos:ro", "token:/run/llmos"]
    depends_on:
      server: {condition: service_healthy}

  agent:
    <<: *llmos
    hostname: agent
    user: "10002:10002"
    group_add: ["10001"]   # to read the token
    command: [agent, --data-dir=/home/train/agent, "--join=server:7300", --token-file=/run/llmos/agent.token, --shared-dir=/home/train/shared, --shutdown-deadline=110s]
    volumes: ["agent:/home/train", "token:/run/llmos:ro"]
    tmpfs: ["/tmp:exec"]
    shm_size: 8gb
    deploy:
      resources:
        reservations:
          devices: [{driver: nvidia, count: all, capabilities: [gpu]}]
    depends_on:
      token: {condition: service_completed_successfully}
    stop_grace_period: 120s
    restart: unless-stopped

volumes:
  server:
  agent:
  token:
