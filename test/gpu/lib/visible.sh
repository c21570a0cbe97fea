# shellcheck shell=bash disable=SC2154 # check.sh sets the shared variables
# Limits the script to the GPUs in CUDA_VISIBLE_DEVICES, which nvidia-smi ignores.

# list_devices reads the output of nvidia-smi -L, and prints "INDEX GPU ID" for each GPU and each MIG
# slice.
list_devices() {
  awk 'match($0, /(GPU|MIG)-[0-9a-f-]+/) { id = substr($0, RSTART, RLENGTH); if ($1 == "GPU") { gpu = id; n++ }; print n - 1, gpu, id }'
}

# visible_devices prints the lines of list_devices that CUDA_VISIBLE_DEVICES selects. Like CUDA, it
# accepts indexes and unique prefixes of UUIDs, and ignores the entries from the first invalid one on.
visible_devices() {
  local all entry entries matches
  all=$(list_devices <"$logs/gpus")
  [ -n "${CUDA_VISIBLE_DEVICES+set}" ] || { echo "$all"; return; }
  IFS=', ' read -ra entries <<<"$CUDA_VISIBLE_DEVICES"
  for entry in ${entries[@]+"${entries[@]}"}; do
    matches=$(awk -v e="$entry" '$1 == e || e ~ /^GPU-/ && index($2, e) == 1 || e ~ /^MIG-/ && index($3, e) == 1' <<<"$all")
    [ "$(cut -d ' ' -f 2 <<<"$matches" | sort -u | grep -c .)" = 1 ] || break
    echo "$matches"
  done
}

# only_visible FIELD: prints the input lines that name a visible GPU (FIELD 2) or device (FIELD 3).
only_visible() { grep -F -f <(visible_devices | cut -d ' ' -f "$1"); }
has_hidden_gpus() { [ "$(visible_devices | sort -u)" != "$(list_devices <"$logs/gpus" | sort -u)" ]; }
