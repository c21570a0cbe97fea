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
    # Docker forwards the host's loopback port from a bridge address. Remove --gateway-plain-http before you publish port 7380 to other hosts.
    command: [--data-dir=/var/lib/llmos/server, --advertise=server, --gateway-plain-http]
    environment: {LLMOS_CLIENT_DIR: /var/lib/llmos/client}
    ports: ["127.0.0.1:7300:7300", "127.0.0.1:7380:7380"]
    volumes: ["server:/var/lib/llmos"]
    tmpfs: [/tmp]
    healthcheck: {test: [CMD, bash, -c, "</dev/tcp/127.0.0.1/7300"], interval: 5s, start_period: 60s}
    stop_grace_period: 45s
    restart: unless-stopped

  # This service creates a single-use token, and exits. The agent uses the token only at its first start.
  token:
    <<: *llmos
    # The server's certificate also works after `llmos access close`.
    entrypoint:
      - bash
      - -ec
      - |
        umask 027
        cp /server/client/client.json /tmp && ln -s /server/server/tls /tmp/tls
        llmos token create --role agent --client-dir /tmp --timeout 1m --quiet >/var/lib/llmos/agent.token
    volumes: ["server:/server:ro", "token:/var/lib/llmos"]
    tmpfs: [/tmp]
    depends_on:
      server: {condition: service_healthy}

  agent:
    <<: *llmos
    hostname: agent
    user: "10002:10002"
    group_add: ["10001"]   # to read the token
    command: [agent, --data-dir=/home/train/agent, "--join=server:7300", --token-file=/var/lib/llmos/agent.token, --shared-dir=/shared, --shutdown-deadline=110s]
    volumes: ["agent:/home/train", "shared:/shared", "token:/var/lib/llmos:ro"]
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
  shared:
  token:
