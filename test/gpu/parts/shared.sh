# shellcheck shell=bash disable=SC2154,SC2034 # the files of the script share variables
# The part that tests --shared-dir on the site's shared filesystem.

# The agents get --shared-dir only during this part, so that a faulty filesystem fails no other part.
shared_dir='' shared_user=''

# as_shared_user COMMAND...: on NFS with root_squash, root cannot change a user's files.
as_shared_user() {
  if [ -n "$shared_user" ]; then
    timeout 60 runuser -u "$shared_user" -- "$@"
  else
    timeout 60 "$@"
  fi
}

create_shared_dir() {
  # NFS maps root to nobody, so tasks that run as nobody would hide permission errors.
  [ "$(id -u)" != 0 ] || shared_user=${SUDO_USER:-daemon}
  shared_dir=$(as_shared_user mktemp -d "$LLMOS_CHECK_SHARED_DIR/llmos-check.XXXXXX") || return
  as_shared_user chmod 1777 "$shared_dir"
}

remove_shared_dir() {
  [ -n "$shared_dir" ] || return 0
  as_shared_user rm -rf "$shared_dir" 2>/dev/null || timeout 60 rm -rf "$shared_dir"
  shared_dir=''
}

# start_writers COUNT: starts a task on each of COUNT hosts. Each task writes a file, and then waits
# until it can read the files of all tasks.
start_writers() {
  cat >"$work/shared.yaml" <<EOF
name: shared
count: $1
one_per_node: true
${shared_user:+user: $shared_user}
command: |
  set -eu
  echo written >"\$LLMOS_JOB_DIR/rank-\$RANK"
  until [ "\$(cat "\$LLMOS_JOB_DIR"/rank-* | grep -c written)" = $1 ]; do sleep 1; done
EOF
  start "$work/shared.yaml"
}

check_shared_between_hosts() {
  local claim="tasks on two hosts read each other's files in LLMOS_JOB_DIR"
  if [ -n "$second_problem" ]; then
    skip "$claim: $second_problem"
    return
  fi
  if check "the second host joins with the shared directory" start_second_agent; then
    # By default, NFS caches a directory's attributes for up to 60 seconds.
    check "$claim" succeeds "$(start_writers 2)" 150
  fi
  stop_jobs
  stop_second_agent
}

part_shared() {
  local claim="a job can write to LLMOS_JOB_DIR"
  if [[ ${LLMOS_CHECK_SHARED_DIR:-} != /* ]]; then
    skip "$claim: set LLMOS_CHECK_SHARED_DIR to the absolute path of a directory on a shared filesystem"
    return
  fi
  if ! check "the task's user can create a directory in $LLMOS_CHECK_SHARED_DIR" create_shared_dir; then
    remove_shared_dir
    return
  fi
  record "shared filesystem" findmnt --output FSTYPE,OPTIONS --target "$shared_dir"
  stop_process "$agent"
  start_agent
  if check "$claim" succeeds "$(start_writers 1)" 90; then
    check_shared_between_hosts
  fi
  stop_jobs
  stop_process "$agent"
  remove_shared_dir
  start_agent
}
