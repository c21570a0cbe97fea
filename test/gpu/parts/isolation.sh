# shellcheck shell=bash disable=SC2154 # the files of the script share variables
# Parts that check which device files and system calls a process or a container can use.

# device_arguments prints the arguments for "probe.py files": ID=PATH for each GPU, and the path of
# each shared device file. It omits files that cannot be opened outside a task either.
device_arguments() {
  local argument
  for argument in $(devices "d['id'] + '=' + d['path']" "not d['parent']") /dev/nvidiactl /dev/nvidia-uvm /dev/nvidia-caps-imex-channels/* \
    /dev/gdrdrv /dev/nvidia-fs* /dev/dxg /dev/infiniband/uverbs* /dev/infiniband/rdma_cm /dev/cxi[0-9]*; do
    if [ -c "${argument#*=}" ] && (: <>"${argument#*=}") 2>/dev/null; then echo "$argument"; fi
  done
}

# needs_device_limits CLAIM: skips CLAIM unless the agent can use cgroups to restrict device files.
needs_device_limits() {
  if [ "$(id -u)" != 0 ]; then
    skip "$1: only an agent that runs as root restricts device files; run the script with sudo"
  elif ! awk '$3 ~ /^cgroup2?$/ && $4 ~ /^rw/ { found = 1 } END { exit !found }' /proc/self/mounts; then
    skip "$1: the agent restricts device files with cgroups, but no cgroup filesystem is writable; run the script outside a container"
  else
    return 0
  fi
  return 1
}

part_files() {
  local files
  needs_device_limits "device files" && needs_gpus 1 "device files" || return
  mapfile -t files < <(device_arguments)
  relay_job "" "$(start --gpus 1 -- "$python" "$jobs/probe.py" files "${files[@]}")" 60
}

# part_mig uses the existing MIG slices, and does not change the GPUs.
part_mig() {
  local profile id claim="a task cannot use another slice of its GPU"
  profile=$(devices "d['mig_profile']" "d['parent'] and sum(e['parent'] == d['parent'] for e in n['node']['devices']) > 1" | sed -n 1p)
  [ -n "$profile" ] || { skip "$claim: no GPU has two MIG slices; create them with nvidia-smi mig -cgi PROFILE,PROFILE -C"; return; }
  needs_device_limits "$claim" || return
  cat >"$work/mig.yaml" <<EOF
command: ["$python", "$jobs/probe.py", mig, "$libcuda", $(devices "d['id'] + '=' + d['parent']" "d['parent']" | paste -sd ,)]
resources: {gpus: 1, mig: "$profile", memory: 2Gi}
EOF
  relay_job "" "$(start "$work/mig.yaml")" 120
}

check_image=${LLMOS_CHECK_IMAGE:-docker.io/library/python:3.12-slim}
in_container() { start --image "$check_image" --mount "$jobs:/check:ro" --memory 2Gi "$@"; }

# part_image runs an image in the agent's own sandbox. The agent has no container runtime to fall back to.
part_image() {
  local id claim="GPUs in an imported image"
  [ "$(id -u)" = 0 ] || { skip "$claim: only an agent that runs as root imports images; run the script with sudo"; return; }
  needs_gpus 1 "$claim" || return
  if [ -z "$(node "n['engine']['sandbox_architecture']")" ]; then
    skip "$claim: the agent needs Linux 5.12, overlay mounts and a CDI file; to create the file, run nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml"
    return
  fi
  id=$(in_container -- python3 -c pass)
  imported() { ended "$id" || "$llmos" why "$id" 2>&1 | grep -q 'is unreachable'; }
  [ -z "$id" ] || within 300 imported
  if ! is "$id" SUCCEEDED && "$llmos" why "$id" 2>&1 | grep -q 'is unreachable\|not found in registry\|requires a login'; then
    skip "$claim: the agent cannot download $check_image; set LLMOS_CHECK_IMAGE to a public image with python3"
    return
  fi
  check "an image starts in the agent's sandbox" succeeds "$id" 1 && check_container_gpus
}

check_container_gpus() {
  local files
  check "a container sees only its allocated GPU, and allocates GPU memory" succeeds "$(in_container --gpus 1 -- python3 /check/hold.py libcuda.so.1 1e9 1)" 120
  mapfile -t files < <(device_arguments)
  relay_job "" "$(in_container --gpus 1 -- python3 /check/probe.py files "${files[@]}")" 120
}

part_docker() { check_runtime Docker "${LLMOS_CHECK_DOCKER:-/run/docker.sock}"; }
part_podman() { check_runtime Podman "${LLMOS_CHECK_PODMAN:-/run/podman/podman.sock}"; }

# check_runtime NAME SOCKET: an agent uses one container runtime, so the agent is restarted.
check_runtime() {
  local name=$1 socket=$2
  [ -S "$socket" ] || { skip "containers: $name is not listening at $socket"; return; }
  [ -w "$socket" ] || { skip "containers: this user may not use the socket $socket of $name; run the script with sudo"; return; }
  stop_process "$agent"
  start_agent "$socket"
  connected() { [ "$(node "n['engine']['kind'].lower()")" = "${name,,}" ]; }
  if check "the agent connects to $name" within 60 connected; then check_containers "$name"; fi
  stop_jobs
  stop_process "$agent"
  start_agent
  disconnected() { [ "$(node "n['state'] + n['engine']['kind']")" = NODE_STATE_READY ]; }
  within 60 disconnected
}

check_containers() {
  local name=$1 version id claim="GPUs in a container"
  version=$(node "n['engine']['version']")
  record "$name" echo "$version"
  id=$(in_container -- python3 /check/probe.py syscalls)
  if [ -n "$id" ] && within 300 ended "$id" && ! is "$id" SUCCEEDED && "$llmos" why "$id" 2>&1 | grep -q 'could not be pulled'; then
    skip "containers: $name cannot pull $check_image; set LLMOS_CHECK_IMAGE to an image with python3"
    return
  fi
  relay_job "" "$id" 1
  needs_gpus 1 "$claim" || return
  if [ "$name" = Podman ] && [ "$(printf '%s\n' 5.4 "$version" | sort -V | head -n 1)" != 5.4 ]; then
    skip "$claim: Podman $version is older than 5.4"
  elif [ "$(node "n['engine']['cdi'] or n['engine']['nvidia_runtime']")" != True ] && ! grep -qs nvidia.com/gpu /etc/cdi/* /var/run/cdi/*; then
    skip "$claim: the host has neither a CDI file for the GPUs nor the NVIDIA runtime"
  else
    check_container_gpus
  fi
}
