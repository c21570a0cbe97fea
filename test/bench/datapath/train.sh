# One rank of a training job that keeps three saves. The rank reads and writes $SHARDS consecutive shards.
# The benchmark controls the rank through files in $CONTROL. $SUMS holds the checksum of every shard.
set -eu
shards=$(seq $((RANK * SHARDS)) $(((RANK + 1) * SHARDS - 1)))
mkdir -p out
step=$(ls out | sed -n 's/^step-//p' | sort -n | tail -1)
step=${step:-0}

started=$(date +%s%N)
if [ "$step" -gt 0 ]; then
  for shard in $shards; do
    cksum <"out/step-$step/shard-$shard" | cmp - "$SUMS/$step-$shard"
  done
fi
echo "$step $(($(date +%s%N) - started))" >"$CONTROL/loaded-$LLMOS_EPOCH-$RANK"

while sleep 0.2; do
  if [ -e "$CONTROL/crash-$LLMOS_EPOCH-$RANK" ]; then
    exit 1
  fi
  if [ -e "$CONTROL/save-$((step + 1))" ]; then
    step=$((step + 1))
    mkdir out/.tmp
    for shard in $shards; do
      head -c "$SHARD_BYTES" /dev/urandom | tee "out/.tmp/shard-$shard" | cksum >"$SUMS/$step-$shard"
    done
    mv out/.tmp "out/step-$step"
    rm -rf "out/step-$((step - 3))"
  fi
done
