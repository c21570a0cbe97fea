# Stores the binary from the input under a temporary name, unless the binary is installed already.
# Then checks the binary and the settings, and prints the version.
# Arguments: SECONDS SUM SERVER_FLAGS AGENT_FLAGS. The flags are quoted for the shell.
lock "$1"
if [ "$(checksum "$llmos")" != "$2" ]; then
  llmos=$staged
  mkdir -p "${staged%/*}" && rm -f "$staged" || exit
  if ! cat >"$staged" || [ "$(checksum "$staged")" != "$2" ]; then
    rm -f "$staged"
    fail "the copy of the binary is incomplete or has the wrong checksum; check the free space in ${staged%/*}"
  fi
  chmod 755 "$staged" || exit
fi
output=$("$llmos" version -o json 2>&1) || fail "the binary does not run on this host: $output"
version=$(printf '%s\n' "$output" | json_string version)
[ -n "$version" ] || fail "the binary is not llmos; check --binary"
[ -z "$3" ] || eval "\"\$llmos\" server config $3" >/dev/null || exit
if [ -n "$4" ]; then
  # Exit code 2 means an invalid setting. Other findings do not prevent the agent's start.
  eval "\"\$llmos\" agent --check $4" >/dev/null
  [ $? != 2 ] || exit 1
fi
echo "version=$version"
