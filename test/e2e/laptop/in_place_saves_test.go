package laptop

import "testing"

func TestCrashKeepsInPlaceSave(t *testing.T) {
	l := startLaptop(t, 1)
	// The attempts end after three whole saves, after half a save, between two files, and after a whole save.
	l.writeProjectFiles("train.sh", `mkdir -p out/last
cd out/last
echo "attempt $LLMOS_EPOCH finds [$(head -qc1 model.dat optimizer.dat 2>/dev/null)]"
write() { head -c "${3:-9000}" /dev/zero | tr '\0' "$2" >"$1.dat"; }
save() { write model "$1"; write optimizer "$1" "$2"; }
case $LLMOS_EPOCH in
1) save 1; save 2; save 3; exit 1 ;;
2) save 4 4000 ;;
3) write model 5 ;;
4) save 6 ;;
5) exit 0 ;;
esac
kill -9 $$
`)
	l.runCLI("run", "--follow", "--retries", "4", "--checkpoint-path", "out", "--", "sh", "train.sh").
		checkOutput(0, "attempt 2 finds [33]", "attempt 3 finds [33]", "attempt 4 finds [33]", "attempt 5 finds [66]")
}

func TestCrashKeepsInPlaceDirectoryWithoutCheckpointPath(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("train.sh", `test "$LLMOS_EPOCH" = 1 || exec grep -r . "$LLMOS_RESUME"
mkdir "$LLMOS_CHECKPOINT_DIR/last"
for step in 1 2; do
	echo "step $step" | tee "$LLMOS_CHECKPOINT_DIR/last/model.dat" >"$LLMOS_CHECKPOINT_DIR/last/optimizer.dat"
done
exit 1
`)
	l.writeProjectFiles("job.yaml", "{name: train, code: upload, command: sh train.sh, retries: 1, checkpoint: {keep: 2}}")
	l.runCLI("run", "--follow", "job.yaml").checkOutput(0, "model.dat:step 2", "optimizer.dat:step 2")
}
