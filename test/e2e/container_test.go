package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/rig"
)

// TestContainerJobRunsOnEveryRuntime checks, for each container runtime, that a job with an image runs in a
// container, survives an agent restart, supports exec and leaves nothing behind. MPI ranks must
// reach each other, and GPU ranks on one node must share memory. A missing image must be reported.
// The agent must detect a stopped runtime, and pending jobs must start when the runtime returns.
func TestContainerJobRunsOnEveryRuntime(t *testing.T) {
	slow(t)
	for _, kind := range rig.EngineKinds {
		t.Run(kind, func(t *testing.T) { containerJob(t, kind) })
	}
}

func containerJob(t *testing.T, kind string) {
	if why := rig.EngineSkipReason(kind); why != "" {
		t.Skip(why)
	}
	e, err := rig.StartEngine(context.Background(), kind)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := e.Remove(); err != nil {
			t.Error(err)
		}
	})
	t.Setenv("LLMOS_ENGINE", e.Socket)
	d := sit(t, 1, "2xH100-80GB")
	spec := d.job("boxed", 1, 0)
	spec.May, spec.Roles[0].Image = []string{"submit"}, rig.EngineImage
	spec.Roles[0].Command = []string{"sh", "-c", `cat /etc/os-release 2>/dev/null; echo "rank $RANK of $WORLD_SIZE in $LLMOS_JOB_DIR"; echo kept > "$LLMOS_JOB_DIR/f"; until [ -e "$LLMOS_JOB_DIR/end" ]; do sleep 0.05; done; cat "$LLMOS_JOB_DIR/f"`}
	id := d.submit(spec)
	d.seeRunning(id)
	if s := llmos(t, d.c, "exec", id, "--", "sh", "-c", `echo beside; ls /bin/busybox; touch "$LLMOS_JOB_DIR/seen"`); s.code != 0 || s.out != "beside\n/bin/busybox\n" {
		t.Errorf("exec: %+v", s)
	}
	d.submitsFromWithin(id)
	agent := d.c.Agents[0]
	agent.Kill()
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	if err := d.c.WaitReady(d.ctx); err != nil {
		t.Fatal(err)
	}
	v := d.seeRunning(id)
	if v.Job.Epoch != 1 {
		t.Errorf("the task was started again: %v", v.Job)
	}
	d.submitsFromWithin(id)
	end := d.job("end", 1, 0)
	end.Roles[0].Command = []string{"touch", d.c.SharedDir() + "/" + id + "/end"}
	d.seeDone(d.submit(end))
	d.seeDone(id)
	if s := llmos(t, d.c, "logs", id); !strings.Contains(s.out, "rank 0 of 1 in "+d.c.SharedDir()+"/"+id) || !strings.Contains(s.out, "kept") || strings.Contains(s.out, "Debian") {
		t.Errorf("logs: %+v", s)
	}
	ranks := d.job("ranks", 2, 0)
	ranks.Framework, ranks.Roles[0].Image = pb.Framework_FRAMEWORK_MPI, rig.EngineImage
	ranks.Roles[0].Command, ranks.Roles[0].Resources.MemoryBytes = []string{"env"}, 64<<20 // the llmos launcher counts toward the task's memory
	id = d.submit(ranks)
	d.seeDone(id)
	for rank := range 2 { // each rank writes to its own task's log
		s := llmos(t, d.c, "logs", "--rank", fmt.Sprint(rank), id)
		if !strings.Contains(s.out, fmt.Sprintf("\nRANK=%d\n", rank)) || !strings.Contains(s.out, "\nLLMOS_IMAGE="+rig.EngineImage+"\n") {
			t.Errorf("MPI's rank %d: %+v", rank, s)
		}
	}
	near := d.job("near", 2, 1) // GPU ranks on one node share memory; each exits when it sees the other's file
	near.Roles[0].Image = rig.EngineImage
	near.Roles[0].Command = []string{"sh", "-c", `touch /dev/shm/$RANK; until [ -e /dev/shm/0 ] && [ -e /dev/shm/1 ]; do sleep 0.05; done`}
	d.seeDone(d.submit(near))
	absent := d.job("absent", 1, 0)
	absent.Roles[0].Image = "localhost:9/no/such@sha256:" + strings.Repeat("0", 64)
	id = d.submit(absent)
	d.see(id, "waiting for its registry", func(v *pb.JobView) bool {
		return v.WaitingReason == "rank 0: waiting for registry localhost:9, which is not responding"
	})
	llmos(t, d.c, "stop", id)
	d.see(id, "cancelled", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
	e.Stop()
	waits := d.job("waits", 1, 0)
	waits.Roles[0].Image, waits.Roles[0].Command = rig.EngineImage, []string{"true"}
	d.seeNode("no engine", func(n *pb.Node) bool { return n.Engine != nil && n.Engine.Kind == "" })
	id = d.submit(waits)
	d.see(id, "waiting for an engine", func(v *pb.JobView) bool {
		return strings.Contains(v.WaitingReason, "no node has a working container runtime")
	})
	if s := llmos(t, d.c, "why", id); !strings.Contains(s.out, "install or start Docker, Podman or Apptainer") {
		t.Errorf("why: %+v", s)
	}
	if err := e.Start(context.Background()); err != nil {
		t.Fatal(err)
	}
	d.seeDone(id)
	d.seeNode("its engine", func(n *pb.Node) bool {
		return n.Engine.GetKind() == kind && n.Engine.Socket == e.Socket && n.Engine.Version != ""
	})
	seeAlone(t, agent)
}

// submitsFromWithin submits a job from inside the task's container, through the task API socket.
func (d *desk) submitsFromWithin(id string) {
	d.t.Helper()
	if s := llmos(d.t, d.c, "exec", id, "--", "sh", "-c", `"$LLMOS_PROGRAM" run --wait --name inner -- sh -c 'exit 4'`); s.code != 4 || !strings.HasPrefix(s.out, "inner-") {
		d.t.Errorf("a job from within the container: %+v", s)
	}
}

// seeNode waits until the cluster's only node satisfies ok.
func (d *desk) seeNode(what string, ok func(n *pb.Node) bool) {
	d.t.Helper()
	var last *pb.Node
	if !eventually(func() bool {
		nodes, err := d.api().ListNodes(d.ctx, &pb.ListNodesRequest{})
		if err != nil {
			d.t.Fatal(err)
		}
		last = nodes.Nodes[0].Node
		return ok(last)
	}) {
		d.t.Fatalf("the node does not show %s: %v", what, last)
	}
}
