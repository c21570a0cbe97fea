# The start of each script here: $1 is the root that the package is installed in.
root=$1
trap 'code=$?; [ $code = 0 ] || tail -n 30 "$root"/tmp/*.log' EXIT
trap 'exit 124' TERM
ip link set lo up
mount -t proc proc "$root/proc"
mount --rbind /dev "$root/dev"
mount --rbind /sys "$root/sys"

# inside runs a command in the root, with nothing of this machine's environment.
inside() { env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin chroot "$root" "$@"; }

# await repeats a command until it succeeds. The test ends the script when that takes too long.
await() { until "$@" >/dev/null 2>&1; do :; done; }

# begin_long starts a job that ends at finish_long, which fails if anybody has ended it before.
begin_long() {
  mkfifo "$root/tmp/go-on"
  inside llmos run --wait --name long -- sh -c 'echo "$$ began"; read line </tmp/go-on; echo "$$ ends: $line"' &
  long=$!
  await long_began
}
long_began() { inside llmos logs long | grep -q began; }
finish_long() {
  echo "it was not killed" >"$root/tmp/go-on"
  wait $long
  inside llmos logs long
}

# train runs the example job charlm, whose file lies in the folder of the root that is given, for a tenth of its steps.
train() {
  sed 's/"400"/"40"/' "$root$1/charlm.yaml" >"$root$1/short.yaml"
  inside llmos run --wait "$1/short.yaml"
  inside llmos logs charlm | grep -A 2 "sample text from the trained model"
}
