# A cluster from the .deb whose program is replaced while a task runs. $2 is the predecessor, $3 the package.
. testdata/room.sh

# unit runs what a systemd unit starts, with more flags.
unit() {
  line=$(sed -n 's/^ExecStart=//p' "$root/usr/lib/systemd/system/llmos-$1.service")
  shift
  inside $line "$@"
}

dpkg --root="$root" -i "$2"
unit server --bootstrap >"$root/tmp/server.log" 2>&1 &
await inside llmos status
unit agent --join 127.0.0.1:7300 --token "$(inside llmos token create --role agent)" --devices 4xH100-80GB >"$root/tmp/agent.log" 2>&1 &
agent=$!
ready() { inside llmos nodes | grep -q ready; }
await ready

begin_long
dpkg --root="$root" -i "$3"
kill -9 $agent # as a restart by systemd does it at worst: KillMode=process
wait $agent || true
unit agent >>"$root/tmp/agent.log" 2>&1 &
train /usr/lib/llmos/deploy/jobs
finish_long
echo all done
