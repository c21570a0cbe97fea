# Runs llmos with the given arguments and the certificate of this host's server, which has all
# permissions. The CLI writes to its client directory, so it gets a private copy in memory.
dir=$(data_dir server)
client=$(mktemp -d /run/llmos-setup.XXXXXX) || exit
trap 'rm -rf "$client"' EXIT
trap 'exit 1' HUP INT PIPE TERM
cp -RL "$dir/tls" "$client/tls" || exit
listen=$("$llmos" server config --data-dir "$dir" | sed -n 's/^listen  *\([^ ]*\).*/\1/p')
case $listen in :* | 0.0.0.0:* | '[::]':*) listen=127.0.0.1:${listen##*:} ;; esac
printf '{"cluster_id": "%s", "servers": ["%s"]}\n' "$(identity server cluster_id)" "$listen" >"$client/client.json"
"$llmos" "$@" --client-dir "$client" </dev/null
