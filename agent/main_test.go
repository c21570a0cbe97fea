package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/content"
	"llmos/agent/exec"
	"llmos/agent/interactive"
	"llmos/agent/journal"
	"llmos/agent/logstore"
	"llmos/agent/nodestatus"
	"llmos/agent/serverconn"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// TestMain lets the test binary act as its own shim, as the llmos binary does, and as a task that
// listens on a port.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "shim" {
		os.Exit(exec.ShimMain(os.Args[2:]))
	}
	if len(os.Args) > 2 && os.Args[1] == "listen" {
		listen(os.Args[2])
	}
	os.Exit(m.Run())
}

const testTimeout = time.Minute

var quiet = slog.New(slog.DiscardHandler)

// rig is a test harness that runs a supervisor with a real journal and real shims, but without a
// session to the servers. The test plays the servers: desire sends assignments, and await receives
// reports.
type rig struct {
	t          *testing.T
	dir        string
	site       taskenv.Site
	driver     *exec.Driver
	supervisor *supervisor
	outbox     *serverconn.Outbox
	vault      *content.Manager
	others     map[string]*content.Manager                       // other nodes' content managers, by node ID
	fetch      func(context.Context, content.FetchRequest) error // if nil, content is fetched from others
	journal    *journal.Journal
	cancel     context.CancelFunc
	ended      chan struct{}
	index      uint64
}

// newRig starts a supervisor on the data directory dir. Reusing an earlier rig's directory
// simulates an agent restart.
func newRig(t *testing.T, dir string) *rig { return newRigWith(t, dir, nil, newEventQueue()) }

// newRigWith is like newRig, but also takes the monitor of the node's devices and the event queue
// to which that monitor posts. The options change the site before any component uses the site.
func newRigWith(t *testing.T, dir string, devices *nodestatus.Monitor, mail *eventQueue, options ...func(*taskenv.Site)) *rig {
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
	r := &rig{t: t, dir: dir, outbox: serverconn.NewOutbox(), ended: make(chan struct{}), index: 100}
	r.site = taskenv.Site{NodeID: "n-agenttest", NodeName: "n1", TasksDir: filepath.Join(dir, tasksDirName)}
	for _, option := range options {
		option(&r.site)
	}
	r.driver = exec.NewDriver(exec.DriverConfig{Self: self, Args: []string{"shim"}, NodeID: "n-agenttest", WarmShims: 1, Log: quiet})
	if r.journal, err = journal.Open(filepath.Join(dir, journalDirName)); err != nil {
		t.Fatal(err)
	}
	r.others = map[string]*content.Manager{}
	if r.vault, err = content.NewManager(content.ManagerOptions{Dir: filepath.Join(dir, checkpointsDirName), Site: r.site, Report: r.outbox.PutCheckpointReport, Fetch: r.fromOthers, Log: quiet}); err != nil {
		t.Fatal(err)
	}
	r.vault.Store.Reserve = 0
	r.supervisor = newSupervisor(supervisorOptions{eventQueue: mail, site: r.site, driver: r.driver, journal: r.journal, outbox: r.outbox, content: r.vault,
		endedTasks: logstore.NewTaskDirRetention(r.site, quiet), idleTracker: interactive.NewIdleTracker(time.Now), devices: devices,
		probes: newTaskProbeScheduler(r.site, "127.0.0.1", mail.post, quiet), log: quiet})
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	go func() { defer close(r.ended); r.supervisor.run(ctx) }()
	t.Cleanup(func() { r.close(); r.endTasks() })
	return r
}

// endTasks kills a test's remaining tasks and waits for their shims to exit. The shims would
// otherwise write to directories that the test is removing.
func (r *rig) endTasks() {
	driver := exec.NewDriver(exec.DriverConfig{NodeID: "n-agenttest", Log: quiet})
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
			r.t.Error(err)
		}
		_ = f.Close()
	}
}

// close stops the supervisor as if the agent had been killed. The tasks keep running.
func (r *rig) close() {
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

// desire sends the supervisor a full desired state that consists of the given assignments.
func (r *rig) desire(assignments ...*pb.Assignment) {
	r.index++
	r.supervisor.post(desiredStateEvent{&pb.Desired{Index: r.index, Full: true, Assignments: assignments}})
}

func (r *rig) forget(ids ...string) {
	r.index++
	r.supervisor.post(desiredStateEvent{&pb.Desired{Index: r.index, Forget: ids}})
}

// acknowledge simulates the servers' acknowledgment of all reports up to seq, and returns the
// acknowledged task reports.
func (r *rig) acknowledge(seq uint64) []*pb.TaskReport {
	tasks, saved := r.outbox.Acknowledge(seq)
	r.vault.MarkAcked(saved)
	return tasks
}

// await waits for a report that the task is in one of the given states. It acknowledges every
// report that it receives.
func (r *rig) await(id string, states ...pb.TaskState) *pb.TaskReport {
	r.t.Helper()
	timeout := time.After(testTimeout)
	for {
		select {
		case <-r.outbox.Ready():
		case <-timeout:
			r.t.Fatalf("no report of %s in state %v within %s", id, states, testTimeout)
		}
		var match *pb.TaskReport
		for m := r.outbox.TakeReports(); m != nil; m = r.outbox.TakeReports() {
			for _, report := range m.GetReports() {
				for _, state := range states {
					if report.GetTaskId() == id && report.GetState() == state {
						match = report
					}
				}
			}
			r.supervisor.post(reportsAckedEvent{r.acknowledge(m.GetSeq())})
		}
		if match != nil {
			return match
		}
	}
}

// eventually polls ok until it returns true, and fails the test on timeout. Use it only for
// conditions that have no event to wait for.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	deadline := time.After(testTimeout)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("%s: not within %s", what, testTimeout)
		}
	}
}
