package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// TestContainerJobRunsOnEveryRuntime checks, for each container runtime, that a job with an image
// runs in a container, survives an agent restart, supports exec and leaves nothing behind. MPI
// ranks must reach each other, and GPU ranks on one node must share memory. A missing image must be
// reported. The agent must detect a stopped runtime, and pending jobs must start when the runtime
// returns.
func TestContainerJobRunsOnEveryRuntime(t *testing.T) {
	skipIfShort(t)
	for _, kind := range rig.EngineKinds {
		t.Run(kind, func(t *testing.T) { testContainerJobs(t, kind) })
	}
}

func testContainerJobs(t *testing.T, kind string) {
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
	topology := filepath.Join(t.TempDir(), "topo.xml")
	if err := os.WriteFile(topology, []byte("site topology\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, Devices: "2xH100-80GB", AgentArgs: func(int) []string {
		return []string{"--task-mount", topology + ":/opt/site/topo.xml", "--task-env", "NCCL_TOPO_FILE=/opt/site/topo.xml",
			"--no-image-sandbox"}
	}}, testTimeout)
	spec := c.newJobSpec("boxed", 1, 0)
	spec.May, spec.Roles[0].Image = []string{"submit"}, rig.EngineImage
	spec.Roles[0].Command = []string{"sh", "-c", `cat /etc/os-release 2>/dev/null; echo "rank $RANK of $WORLD_SIZE in $LLMOS_JOB_DIR"; echo kept > "$LLMOS_JOB_DIR/f"; until [ -e "$LLMOS_JOB_DIR/end" ]; do sleep 0.05; done; cat "$LLMOS_JOB_DIR/f"`}
	id := c.submit(spec)
	c.waitForRunning(id)
	if s := runCLI(t, c, "exec", id, "--", "sh", "-c", `echo beside; ls /bin/busybox; touch "$LLMOS_JOB_DIR/seen"`); s.code != 0 || s.stdout != "beside\n/bin/busybox\n" {
		t.Errorf("llmos exec returned %v, want exit code 0 and a listing of the container's /bin/busybox", s)
	}
	if s := runCLI(t, c, "exec", id, "--", "sh", "-c", `cat "$NCCL_TOPO_FILE"; (echo changed > "$NCCL_TOPO_FILE") || echo read-only`); s.stdout != "site topology\nread-only\n" {
		t.Errorf("llmos exec returned %v, want the content of the node's read-only mount", s)
	}
	c.checkContainerCanSubmitJob(id)
	agent := c.Agents[0]
	agent.Kill()
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	v := c.waitForRunning(id)
	if v.Job.Epoch != 1 {
		t.Errorf("the job is in attempt %d after the agent restarted, want attempt 1: %v", v.Job.Epoch, v.Job)
	}
	c.checkContainerCanSubmitJob(id)
	end := c.newJobSpec("end", 1, 0)
	end.Roles[0].Command = []string{"touch", c.SharedDir() + "/" + id + "/end"}
	c.waitForSuccess(c.submit(end))
	c.waitForSuccess(id)
	if s := runCLI(t, c, "logs", id); !strings.Contains(s.stdout, "rank 0 of 1 in "+c.SharedDir()+"/"+id) || !strings.Contains(s.stdout, "kept") || strings.Contains(s.stdout, "Debian") {
		t.Errorf("llmos logs returned %v, want the rank, the job directory and the saved file, and nothing from the host's /etc/os-release", s)
	}
	ranks := c.newJobSpec("ranks", 2, 0)
	ranks.Framework, ranks.Roles[0].Image = pb.Framework_FRAMEWORK_MPI, rig.EngineImage
	ranks.Roles[0].Command, ranks.Roles[0].Resources.MemoryBytes = []string{"env"}, 64<<20 // the llmos launcher counts toward the task's memory
	id = c.submit(ranks)
	c.waitForSuccess(id)
	for rank := range 2 { // each rank writes to its own task's log
		s := runCLI(t, c, "logs", "--rank", fmt.Sprint(rank), id)
		if !strings.Contains(s.stdout, fmt.Sprintf("\nRANK=%d\n", rank)) || !strings.Contains(s.stdout, "\nLLMOS_IMAGE="+rig.EngineImage+"\n") {
			t.Errorf("llmos logs of MPI rank %d returned %v, want that rank's RANK and LLMOS_IMAGE", rank, s)
		}
	}
	near := c.newJobSpec("near", 2, 1) // GPU ranks on one node share memory; each exits when it sees the other's file
	near.Roles[0].Image = rig.EngineImage
	near.Roles[0].Command = []string{"sh", "-c", `touch /dev/shm/$RANK; until [ -e /dev/shm/0 ] && [ -e /dev/shm/1 ]; do sleep 0.05; done`}
	c.waitForSuccess(c.submit(near))
	absent := c.newJobSpec("absent", 1, 0)
	absent.Roles[0].Image = "localhost:9/no/such@sha256:" + strings.Repeat("0", 64)
	id = c.submit(absent)
	c.WaitForJob(id, "a pending reason about the registry", func(v *pb.JobView) bool {
		return v.WaitingReason == "rank 0: waiting for registry localhost:9, which is not responding"
	})
	runCLI(t, c, "stop", id)
	c.WaitForJob(id, "the cancellation", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
	e.Stop()
	waits := c.newJobSpec("waits", 1, 0)
	waits.Roles[0].Image, waits.Roles[0].Command = rig.EngineImage, []string{"true"}
	c.waitForNode("no container runtime", func(n *pb.Node) bool { return n.Engine != nil && n.Engine.Kind == "" })
	id = c.submit(waits)
	c.WaitForJob(id, "a pending reason about the container runtime", func(v *pb.JobView) bool {
		return strings.Contains(v.WaitingReason, "no node has a working container runtime")
	})
	if s := runCLI(t, c, "why", id); !strings.Contains(s.stdout, "install or start Docker, Podman or Apptainer") {
		t.Errorf("llmos why returned %v, want a hint to install a container runtime", s)
	}
	if err := e.Start(context.Background()); err != nil {
		t.Fatal(err)
	}
	c.waitForSuccess(id)
	c.waitForNode("a container runtime", func(n *pb.Node) bool {
		return n.Engine.GetKind() == kind && n.Engine.Socket == e.Socket && n.Engine.Version != ""
	})
	waitForTaskCleanup(t, agent)
}

// checkContainerCanSubmitJob submits a job from inside the task's container, through the task API
// socket.
func (c *testCluster) checkContainerCanSubmitJob(id string) {
	c.T.Helper()
	if s := runCLI(c.T, c, "exec", id, "--", "sh", "-c", `"$LLMOS_PROGRAM" run --wait --name inner -- sh -c 'exit 4'`); s.code != 4 || !strings.HasPrefix(s.stdout, "inner-") {
		c.T.Errorf("llmos run inside the container returned %v, want the inner job's ID and its exit code 4", s)
	}
}

// waitForNode waits until the cluster's only node satisfies ok.
func (c *testCluster) waitForNode(what string, ok func(n *pb.Node) bool) {
	c.T.Helper()
	wait.NoError(c.T, func() error {
		nodes, err := c.api().ListNodes(c.Ctx, &pb.ListNodesRequest{})
		c.Must(err)
		if node := nodes.Nodes[0].Node; !ok(node) {
			return fmt.Errorf("ListNodes() returned %v, want a node with %s", node, what)
		}
		return nil
	})
}

func TestContainersGetTheSubmittersUmask(t *testing.T) {
	skipIfShort(t)
	for _, kind := range rig.EngineKinds {
		t.Run(kind, func(t *testing.T) {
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
			c := startCluster(t, 1, 1, "none")
			check := func(code int, want string, args ...string) {
				t.Helper()
				args = append([]string{"-c", `umask 077; exec "$0" "$@"`, c.LLMOS()}, args...)
				s := runProgram(t, []string{"LLMOS_CLIENT_DIR=" + c.ClientDir()}, "sh", args...)
				if s.code != code || !strings.Contains(s.stdout+s.stderr, want) {
					t.Errorf("llmos %v returned %v, want exit code %d and the text %q", args[3:], s, code, want)
				}
			}
			check(0, "0077", "run", "--follow", "--image", rig.EngineImage, "--", "sh", "-c", "umask")
			check(0, "serving", "run", "--follow", "--name", "entrypoint", "--image", rig.EngineCustomImage)
			check(127, "absent", "run", "--follow", "--image", rig.EngineImage, "--", "absent")
			check(0, "box-1", "run", "--name", "box", "--image", rig.EngineImage, "--", "sh", "-c", "echo started; exec sleep 600")
			c.WaitForLog("box", "started")
			check(0, "0077", "exec", "-n", "box", "--", "sh", "-c", "umask")
		})
	}
}
