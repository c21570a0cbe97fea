# shellcheck shell=bash disable=SC2154,SC2034 # the files of the script share variables
# Finds PyTorch and llama.cpp, and installs them while the first parts run.

installer='' torch=''
selected() { [[ " $parts " == *" $1 "* ]]; }

# find_torch prints the first Python that has PyTorch with CUDA.
find_torch() {
  local p
  for p in "${LLMOS_CHECK_PYTHON:-$python}" /usr/bin/python3 "$work/python/bin/python"; do
    "$p" -c 'import torch; assert torch.version.cuda' 2>/dev/null && echo "$p" && return
  done
}

install_missing() {
  if selected llama && [ -z "${LLMOS_CHECK_LLAMA:-}" ]; then bash "$root/deploy/jobs/engines.sh"; fi # 200 MB
  if { selected ranks || selected roles || selected services; } && [ -z "$(find_torch)" ]; then
    "$python" -m venv "$work/python" && "$work/python/bin/python" -m pip install -q torch # 3 GB
  fi
}

start_installer() {
  [ "${LLMOS_CHECK_INSTALL:-yes}" = yes ] || return 0
  background "$logs/install" install_missing
  installer=$started
}

stop_installer() {
  [ -z "$installer" ] || { kill -- "-$installer"; wait "$installer"; } 2>/dev/null
  installer=''
}

await_installer() {
  installed() { [ -z "$installer" ] || ! kill -0 "$installer" 2>/dev/null; }
  within 300 installed
  stop_installer
}

# install_problem prints why the script has not installed a program, as the end of a sentence.
install_problem() {
  if [ "${LLMOS_CHECK_INSTALL:-yes}" = yes ]; then
    echo ", and the installation failed or did not end in time (see Installation in the report)"
  else
    echo ", and LLMOS_CHECK_INSTALL disables the installation"
  fi
}

# needs_torch CLAIM: sets $torch to a Python with PyTorch, or skips CLAIM.
needs_torch() {
  if [ -z "$torch" ]; then
    await_installer
    torch=$(find_torch)
    [ -z "$torch" ] || record PyTorch "$torch" -c 'import torch; print(torch.__version__, "CUDA", torch.version.cuda, "NCCL", torch.cuda.nccl.version())'
  fi
  [ -n "$torch" ] && return
  skip "$1: PyTorch with CUDA is not installed$(install_problem); set LLMOS_CHECK_PYTHON"
  return 1
}
