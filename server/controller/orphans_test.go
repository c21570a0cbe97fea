package controller_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/server/raftrecovery"
)

const (
	firstOrphan  = "long-1.e3.r0"
	secondOrphan = "long-1.e3.r1"
)

// orphanCluster is a restored cluster. Its node n-a runs two orphans.
type orphanCluster struct{ *testController }

func newOrphanCluster(t *testing.T) orphanCluster {
	r := orphanCluster{newTestController(t)}
	restored, err := raftrecovery.NextGenerationState(r.log.State(), []byte("secret"), false, 0, time.UnixMilli(startTimeMS))
	if err != nil {
		t.Fatal(err)
	}
	r.log.Restore(restored)
	r.index = restored.Index()
	r.changeLeader()
	r.connect("n-a/1 gpus=2 " + firstOrphan + "=RUNNING " + secondOrphan + "=RUNNING")
	return r
}

func (r orphanCluster) commitAll() {
	r.flushEffects()
	for len(r.inFlight) > 0 {
		r.completeProposals(outcomeApplied)
	}
}

// connect opens the session of a restarted agent, whose inventory lists no orphans.
func (r orphanCluster) connect(hello string) {
	r.openSession(strings.Fields(hello))
	r.commitAll()
}

func (r orphanCluster) sendInventory(orphans ...*pb.Stray) {
	n := proto.CloneOf(r.known["n-a"])
	n.Strays = orphans
	r.loop.Step(controller.InventoryChanged{NodeID: "n-a", Node: n}, r.now)
	r.commitAll()
}

func (r orphanCluster) listBothOrphans() {
	first := &pb.Stray{TaskId: firstOrphan, DeviceIds: []string{"n-a.0"}}
	second := &pb.Stray{TaskId: secondOrphan, DeviceIds: []string{"n-a.1"}}
	r.sendInventory(first, second)
}

func (r orphanCluster) report(reports string) {
	r.reportTaskStates(strings.Fields(reports))
	r.commitAll()
}

func (r orphanCluster) checkOrphans(want ...string) {
	r.t.Helper()
	st := r.log.State()
	n := st.Node("n-a")
	var got []string
	for _, orphan := range n.Strays {
		got = append(got, orphan.TaskId)
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("the node lists the orphans %q, want %q", got, want)
	}
	if count := st.RemovalLoss(n).OrphanedTasks; int(count) != len(want) {
		r.t.Errorf("RemovalLoss() has %d orphaned tasks, want %d", count, len(want))
	}
}

func TestNodeListsOrphansUntilTheyEnd(t *testing.T) {
	t.Run("before the agent lists the orphans", func(t *testing.T) {
		r := newOrphanCluster(t)
		r.checkOrphans(firstOrphan, secondOrphan)
		r.sendInventory()
		r.checkOrphans(firstOrphan, secondOrphan)
		r.report("n-a/1 1 " + firstOrphan + "=FAILED")
		r.checkOrphans(secondOrphan)
		r.report("n-a/1 2 " + secondOrphan + "=SUCCEEDED")
		r.checkOrphans()
	})
	t.Run("one orphan ends while the agent restarts", func(t *testing.T) {
		r := newOrphanCluster(t)
		r.listBothOrphans()
		r.connect("n-a/2 " + firstOrphan + "=FAILED " + secondOrphan + "=RUNNING")
		r.checkOrphans(secondOrphan)
		devices := r.log.State().Node("n-a").Devices
		if devices[0].Health != pb.DeviceHealth_DEVICE_HEALTH_OK || devices[1].Health != pb.DeviceHealth_DEVICE_HEALTH_BLOCKED {
			t.Errorf("the devices are %v, want only the second device blocked", devices)
		}
	})
	t.Run("while the orphans stop", func(t *testing.T) {
		r := newOrphanCluster(t)
		r.listBothOrphans()
		r.mustApply(&pb.Command{Op: &pb.Command_ChangeCluster{ChangeCluster: &pb.ChangeCluster{StopStrays: true}}})
		r.sendInventory()
		r.checkOrphans(firstOrphan, secondOrphan)
		r.report("n-a/1 1 " + firstOrphan + "=FAILED " + secondOrphan + "=FAILED")
		r.checkOrphans()
	})
}

func TestNodeGetsNoTasksUntilItsAgentListsOrphans(t *testing.T) {
	r := newOrphanCluster(t)
	r.mustApply(submitCommand(t, []string{"next"}))
	r.runTicks(time.Second, "n-a")
	if count := r.log.State().LiveTaskCount("n-a"); count != 0 {
		t.Errorf("the node has %d tasks before its agent lists the orphans, want 0", count)
	}
	r.listBothOrphans()
	r.runTicks(time.Second, "n-a")
	if count := r.log.State().LiveTaskCount("n-a"); count != 1 {
		t.Errorf("the node has %d tasks after its agent lists the orphans, want 1", count)
	}
}
