package controller_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"llmos/fsm/state"
)

// pauseCluster pauses the cluster as a restore from a backup does.
func (r *testController) pauseCluster() {
	meta := proto.CloneOf(r.log.State().Cluster())
	meta.Paused = true
	r.index++
	txn := state.Begin(r.log.State(), r.index, r.log.State().TimeMS())
	txn.PutCluster(meta)
	r.log.Restore(txn.Commit())
}

func (r *testController) runCommands(lines ...string) (output string) {
	for _, line := range lines {
		output += r.runCommand(line)
	}
	return output
}

// newRestoredController returns a paused cluster whose step 10 is on n-a and n-b. Only n-a and n-c connect.
func newRestoredController(t *testing.T) (r *testController, effects string) {
	r = newTestController(t)
	for _, id := range []string{"n-a", "n-b", "n-c"} {
		r.known[id] = makeNode(id, 1, 0)
		r.known[id].BootId = id // each node is a separate machine
	}
	r.runCommands(
		"hello n-a/1 cpu=1",
		"hello n-b/1 cpu=1",
		"hello n-c/1 cpu=1",
		"settle",
		"submit train keep=1",
		"settle",
		"report n-a/1 1 train-1.e1.r0=RUNNING",
		"save n-a/1 2 train-1.e1.r0@10",
		"settle",
		"save n-b/1 1 train-1.e1.r0@10",
		"settle",
	)
	r.pauseCluster()
	return r, r.runCommands(
		"lead",
		"hello n-a/2 train-1.e1.r0=RUNNING",
		"hello n-c/2",
		"settle",
		"ticks 1h n-a n-c",
	)
}

func TestPausedClusterCopiesNewSavesWhileEarlierHolderIsMissing(t *testing.T) {
	r, effects := newRestoredController(t)
	if strings.Contains(effects, "hold [train-1.e1.r0@10 at n-a=") {
		r.runCommands("save n-c/2 1 train-1.e1.r0@10", "settle")
	}

	got := r.runCommands(
		"save n-a/2 1 train-1.e1.r0@20",
		"settle",
		"ticks 1h n-a n-c",
	)

	if !strings.Contains(got, "train-1.e1.r0@20 at n-a=") {
		t.Errorf("n-c was not told to fetch the new save within an hour; the effects are:\n%s", got)
	}
}

func TestPausedClusterReplacesCopyOfNodeThatNeverConnects(t *testing.T) {
	_, got := newRestoredController(t)

	if !strings.Contains(got, "hold [train-1.e1.r0@10 at n-a=") {
		t.Errorf("n-c was not told to fetch the checkpoint within an hour; the effects are:\n%s", got)
	}
}
