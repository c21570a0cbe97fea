package agent

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/content"
	"llmos/agent/content/restore"
	"llmos/agent/content/save"
	"llmos/agent/exec"
	"llmos/agent/exec/cgroup"
	"llmos/agent/interactive"
	"llmos/agent/journal"
	"llmos/agent/logstore"
	"llmos/agent/ncclplugin"
	"llmos/agent/nodestatus"
	"llmos/agent/serverconn"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// TestMain lets the test binary act as its own shim and plugin probe, as the llmos binary does, and
// as a task that listens on a port.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "shim" {
		os.Exit(exec.ShimMain(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == ncclplugin.Subcommand {
		os.Exit(ncclplugin.Main(os.Stdout))
	}
	if len(os.Args) > 2 && os.Args[1] == "listen" {
		runListenerTask(os.Args[2])
	}
	os.Exit(m.Run())
}

var discardLogger = slog.New(slog.DiscardHandler)

// testAgent runs a supervisor with a real journal and real shims, but without a session to the
// servers. The test acts as the servers: it sends assignments and receives reports.
type testAgent struct {
	t          *testing.T
	dir        string
	site       taskenv.Site
	driver     *exec.Driver
	supervisor *supervisor
	outbox     *serverconn.Outbox
	content    *content.Manager
	peers      map[string]*content.Manager                       // other nodes' content managers, by node ID
	fetch      func(context.Context, content.FetchRequest) error // if nil, content is fetched from peers
	journal    *journal.Journal
	cancel     context.CancelFunc
	ended      chan struct{}
	index      uint64
}

// newTestAgent starts a supervisor on the data directory dir. Reusing an earlier agent's directory
// simulates an agent restart.
func newTestAgent(t *testing.T, dir string) *testAgent {
	return newTestAgentWithDevices(t, dir, nil, newEventQueue())
}

// newTestAgentWithDevices is like newTestAgent, but also takes the monitor of the node's devices
// and its event queue. The options change the site before any component uses the site.
func newTestAgentWithDevices(t *testing.T, dir string, devices *nodestatus.Monitor, events *eventQueue, options ...func(*taskenv.Site)) *testAgent {
	t.Helper()
	for _, name := range []string{journalDirName, tasksDirName} {
		if err := os.MkdirAll(filepath.Join(dir, name), 0o711); err != nil {
			t.Fatal(err)
		}
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	r := &testAgent{t: t, dir: dir, outbox: serverconn.NewOutbox(), ended: make(chan struct{}), index: 100}
	r.site = taskenv.Site{NodeID: testNodeID(t), NodeName: "n1", TasksDir: filepath.Join(dir, tasksDirName)}
	for _, option := range options {
		option(&r.site)
	}
	r.driver = exec.NewDriver(exec.DriverConfig{Self: self, Args: []string{"shim"}, NodeID: r.site.NodeID, WarmShims: 1, Log: discardLogger})
	if r.journal, err = journal.Open(filepath.Join(dir, journalDirName)); err != nil {
		t.Fatal(err)
	}
	r.peers = map[string]*content.Manager{}
	if r.content, err = content.NewManager(content.ManagerOptions{Dir: filepath.Join(dir, checkpointsDirName), Site: r.site, Report: r.outbox.PutCheckpointReport, Fetch: r.fetchFromPeers, Log: discardLogger}); err != nil {
		t.Fatal(err)
	}
	r.content.Store.Reserve = 0
	r.supervisor = newSupervisor(supervisorOptions{eventQueue: events, site: r.site, driver: r.driver, journal: r.journal, outbox: r.outbox, content: r.content,
		restorer: restore.New(r.content, restore.Options{}), results: save.NewResults(r.content),
		endedTasks: logstore.NewTaskDirRetention(r.site, discardLogger), idleTracker: interactive.NewIdleTracker(time.Now), devices: devices,
		probes: newTaskProbeScheduler(r.site, "127.0.0.1", events.post, discardLogger), log: discardLogger})
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	go func() { defer close(r.ended); r.supervisor.run(ctx) }()
	t.Cleanup(func() { r.stopSupervisor(); r.killTasks() })
	return r
}

// testNodeIDs maps each running *testing.T to its node ID.
var testNodeIDs sync.Map

// testNodeID returns the node ID that all agents of the test share, and removes the node's cgroup
// when the test ends. The ID is random because it names a cgroup, and all test binaries on a
// machine share the cgroup tree.
func testNodeID(t *testing.T) string {
	value, exists := testNodeIDs.LoadOrStore(t, fmt.Sprintf("n-test%08x", rand.Uint32()))
	id := value.(string)
	if !exists {
		t.Cleanup(func() {
			testNodeIDs.Delete(t)
			removeNodeCgroup(t, id)
		})
	}
	return id
}

// removeNodeCgroup removes the node's cgroup from every hierarchy. It retries while shims exit.
func removeNodeCgroup(t *testing.T, nodeID string) {
	t.Helper()
	h := cgroup.DetectHierarchies()
	base := h.SetUpBaseGroup()
	wait.NoError(t, func() error {
		h.RemoveStaleGroups(base, nodeID, func(string) bool { return false })
		group := cgroup.Open(h, filepath.Join(base, nodeID))
		for _, dir := range append(slices.Collect(maps.Values(group.V1)), group.Dir) {
			if err := os.Remove(dir); err != nil && !os.IsNotExist(err) {
				return fmt.Errorf("cannot remove the test's cgroup: %w", err)
			}
		}
		return nil
	})
}

// killTasks kills a test's remaining tasks and waits for their shims to exit. The shims would
// otherwise write to directories that the test is removing.
func (r *testAgent) killTasks() {
	driver := exec.NewDriver(exec.DriverConfig{NodeID: r.site.NodeID, Log: discardLogger})
	defer driver.Close()
	claims, _ := filepath.Glob(filepath.Join(r.site.TasksDir, "*", "claim"))
	for _, claim := range claims {
		if task, err := driver.AdoptTask(context.Background(), filepath.Dir(claim)); err == nil {
			task.Kill()
		}
		f, err := os.Open(claim)
		if err != nil {
			continue
		}
		if err := unix.Flock(int(f.Fd()), unix.LOCK_EX); err != nil { // A shim holds this lock until it exits.
			r.t.Errorf("cannot lock %s to wait for its shim: %v", claim, err)
		}
		_ = f.Close()
	}
}

// stopSupervisor stops the supervisor as if the agent had been killed. The tasks keep running.
func (r *testAgent) stopSupervisor() {
	r.cancel()
	<-r.ended
	r.driver.Close()
	_ = r.journal.Close()
	r.driver.RemoveStaleResources()
}

// shellTask returns an assignment that runs a shell script.
func shellTask(id, script string) *pb.Assignment {
	var job string
	var epoch uint64
	var rank int32
	if _, err := fmt.Sscanf(id, "j-1.e%d.r%d", &epoch, &rank); err == nil {
		job = "j-1"
	}
	return &pb.Assignment{
		Task:       &pb.Task{Id: id, JobId: job, Epoch: epoch, Rank: rank, LocalRank: rank, Role: "worker", Desired: pb.TaskDesired_TASK_DESIRED_RUN},
		Role:       &pb.RoleSpec{Name: "worker", Count: 1, Command: []string{"/bin/sh", "-c", script}, GraceMs: 5000},
		Allocation: &pb.Allocation{TaskId: id}, Attempt: &pb.Attempt{JobId: job, Epoch: epoch, WorldSize: 1}, JobName: "j",
		AttemptKey: []byte("0123456789abcdef0123456789abcdef"),
	}
}

// assignTasks sends the supervisor a full desired state that consists of the given assignments.
func (r *testAgent) assignTasks(assignments ...*pb.Assignment) {
	r.index++
	r.supervisor.post(desiredStateEvent{&pb.Desired{Index: r.index, Full: true, Assignments: assignments}})
}

func (r *testAgent) forgetTasks(ids ...string) {
	r.index++
	r.supervisor.post(desiredStateEvent{&pb.Desired{Index: r.index, Forget: ids}})
}

// ackReports simulates the servers' acknowledgment of all reports up to seq, and returns the
// acknowledged task reports.
func (r *testAgent) ackReports(seq uint64) []*pb.TaskReport {
	tasks, saved := r.outbox.Acknowledge(seq)
	r.content.MarkAcked(saved)
	return tasks
}

// waitForState waits for a report that the task is in one of the given states. It acknowledges
// every report that it receives.
func (r *testAgent) waitForState(id string, states ...pb.TaskState) *pb.TaskReport {
	r.t.Helper()
	var match *pb.TaskReport
	wait.Receive(r.t, fmt.Sprintf("a report of task %s in one of the states %v", id, states), r.outbox.Ready(), func(struct{}) bool {
		for m := r.outbox.TakeReports(); m != nil; m = r.outbox.TakeReports() {
			for _, report := range m.GetReports() {
				for _, state := range states {
					if report.GetTaskId() == id && report.GetState() == state {
						match = report
					}
				}
			}
			r.supervisor.post(reportsAckedEvent{r.ackReports(m.GetSeq())})
		}
		return match != nil
	})
	return match
}

// waitForReadyLog waits until the task has printed the line "ready".
func (r *testAgent) waitForReadyLog(id string) {
	r.t.Helper()
	wait.For(r.t, "task "+id+" to print ready", func() bool { return strings.Contains(r.readTaskLog(id), "ready\n") })
}
