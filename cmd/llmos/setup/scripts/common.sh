# This file precedes each script that runs as root.
set -u
umask 022
cd /
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH
HOME=~root LC_ALL=C
export PATH HOME LC_ALL
unset LLMOS_TOKEN LLMOS_SERVER LLMOS_CONTEXT

# The staged binary is next to its destination, so that a rename replaces the binary atomically.
staged=/usr/local/bin/.llmos-staged
lock_file=/run/llmos-setup.lock
# The file $unfinished-KIND exists until the daemon is healthy. It distinguishes an interrupted
# installation from a daemon that the host is not meant to run.
unfinished=/var/lib/llmos/setup-unfinished

fail() { printf '%s\n' "$*" >&2; exit 1; }
checksum() { [ ! -e "$1" ] || sha256sum <"$1" | cut -d' ' -f1; }
json_string() { sed -n 's/.*"'"$1"'": *"\([^"]*\)".*/\1/p' | head -n 1; }
unit_property() { systemctl show --property="$2" "llmos-$1.service" 2>/dev/null | sed 's/^[^=]*=//'; }
unit_binary() { unit_property "$1" ExecStart | sed -n 's/^{ path=\([^;]*\) ; .*/\1/p'; }

data_dir() {
  dir=$(unit_property "$1" ExecStart | sed -n 's/.* --data-dir[ =]\([^;]*\) ; .*/\1/p' | sed 's/ --.*//')
  printf '%s\n' "${dir:-/var/lib/llmos/$1}"
}

# identity KIND KEY prints a field of the daemon's identity.
identity() { cat "$(data_dir "$1")/identity.json" 2>/dev/null | json_string "$2"; }

# lock SECONDS waits for the script of an interrupted run, which continues without its connection.
lock() {
  exec 9>>"$lock_file"
  flock -w "$1" 9 || fail "another llmos setup is still changing this host; try again later"
}

# activate SUM makes the staged binary the installed binary.
activate() {
  [ "$(checksum "$llmos")" != "$1" ] || return 0
  [ "$(checksum "$staged")" = "$1" ] || fail "the copied binary was changed by another llmos setup"
  sync && mv -f "$staged" "$llmos" || exit
}

llmos=$(unit_binary server)
llmos=${llmos:-$(unit_binary agent)}
llmos=${llmos:-/usr/local/bin/llmos}
