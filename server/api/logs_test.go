package api

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

const testNode = "n-000000000001"

// logCollector collects the output of a ReadLogs stream by task.
type logCollector struct {
	mu    sync.Mutex
	text  map[string]string
	order []string // task IDs, in the order of their first chunk
	notes []string
	done  chan error
}

func (r *fakeCluster) startReadingLogs(c *client.Client, req *pb.ReadLogsRequest) *logCollector {
	tr := &logCollector{text: make(map[string]string), done: make(chan error, 1)}
	ctx := testContext(r.t)
	go func() {
		tr.done <- c.ReadLogs(ctx, req, func(chunk *pb.LogChunk) error {
			tr.mu.Lock()
			defer tr.mu.Unlock()
			if chunk.Note != "" {
				tr.notes = append(tr.notes, chunk.Note)
				return nil
			}
			if want := fmt.Sprintf(".r%d", chunk.Rank); !strings.HasSuffix(chunk.TaskId, want) {
				return fmt.Errorf("chunk of %s is tagged with rank %d", chunk.TaskId, chunk.Rank)
			}
			if _, seen := tr.text[chunk.TaskId]; !seen {
				tr.order = append(tr.order, chunk.TaskId)
			}
			tr.text[chunk.TaskId] += string(chunk.Data)
			return nil
		})
	}()
	return tr
}

// waitForOutput blocks until the task's collected output equals want.
func (tr *logCollector) waitForOutput(t *testing.T, task, want string) {
	t.Helper()
	wait.NoError(t, func() error {
		// Check for the end first, so that the output of an ended stream is complete.
		var streamErr error
		ended := false
		select {
		case streamErr = <-tr.done:
			tr.done <- streamErr
			ended = true
		default:
		}
		tr.mu.Lock()
		got := tr.text[task]
		tr.mu.Unlock()
		if got == want {
			return nil
		}
		err := fmt.Errorf("ReadLogs() returned %q for task %s, want %q", got, task, want)
		if ended {
			return wait.Permanent(errors.Join(err, streamErr))
		}
		return err
	})
}

// newClusterWithRunningJob returns a fake cluster in which one job with two ranks runs on a fake
// agent.
func newClusterWithRunningJob(t *testing.T) (r *fakeCluster, a *fakeAgent, c *client.Client, id string) {
	r = newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	a = r.startFakeAgent(testNode)
	r.registerNode(testNode, "a", a.addr, 0)
	id = r.submitJob("x", 2)
	r.placeJob(id, testNode)
	r.reportAllTaskStates(id, testNode, taskRunning)
	return r, a, r.newClient("jane", follower, leader), id
}

func TestReadLogsReturnsRanksInOrder(t *testing.T) {
	r, a, c, id := newClusterWithRunningJob(t)
	a.appendLog(taskID(id, 1, 1), "one\n")
	a.appendLog(taskID(id, 1, 0), "zero\n")
	tr := r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: "x", Rank: allRanks})
	if err := <-tr.done; err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(tr.order, tr.text); got != fmt.Sprintf("[%s %[2]s] map[%[1]s:zero\n %[2]s:one\n]", taskID(id, 1, 0), taskID(id, 1, 1)) {
		t.Errorf("ReadLogs() returned the task order and output %s, want rank 0 with \"zero\", then rank 1 with \"one\"", got)
	}
	one := r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: id, Rank: 1, Offset: 2})
	if err := <-one.done; err != nil || one.text[taskID(id, 1, 1)] != "e\n" {
		t.Errorf("ReadLogs() for rank 1 = %q, %v; want \"e\n\"", one.text, err)
	}
}

// TestReadLogsReportsTruncationUnlessOnlyTailIsRequested checks that a note reports the truncated start of a log,
// unless the client requested only the last lines.
func TestReadLogsReportsTruncationUnlessOnlyTailIsRequested(t *testing.T) {
	r, a, c, id := newClusterWithRunningJob(t)
	task := taskID(id, 1, 0)
	a.appendLog(task, "first\nlast\n")
	a.updateAndNotify(func() { a.output[task].gone = 2 })
	for tail, want := range map[int64]string{0: "[6 earlier bytes of output from rank 0 are no longer stored; to store more, increase log_max in the job file] last\n", 9: "[] rst\nlast\n"} {
		tr := r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: id, Rank: 0, TailLines: tail})
		if err := <-tr.done; err != nil || fmt.Sprint(tr.notes)+" "+tr.text[task] != want {
			t.Errorf("ReadLogs(tail %d) returned the output %q, notes %v and error %v; want %q", tail, tr.text, tr.notes, err, want)
		}
	}
}

// TestReadLogsMergesRanksByTimestamp checks the merged order with and without follow.
func TestReadLogsMergesRanksByTimestamp(t *testing.T) {
	r, a, c, id := newClusterWithRunningJob(t)
	a.updateAndNotify(func() { a.timed = true })
	a.appendLog(taskID(id, 1, 0), "1 zero\n4 zero\n5 zero\n")
	a.appendLog(taskID(id, 1, 1), "2 one\n3 one\n6 one\n")
	a.endLog(taskID(id, 1, 0))
	a.endLog(taskID(id, 1, 1))
	r.reportAllTaskStates(id, testNode, taskSucceeded)
	for _, follow := range []bool{false, true} {
		var got []string
		err := c.ReadLogs(testContext(t), &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Follow: follow}, func(c *pb.LogChunk) error {
			got = append(got, string(c.Data))
			return nil
		})
		if text := strings.Join(got, ""); err != nil || text != "1 zero\n2 one\n3 one\n4 zero\n5 zero\n6 one\n" {
			t.Errorf("ReadLogs(follow %v) = %q, %v; want lines 1 to 6 in timestamp order", follow, text, err)
		}
	}
	tr := r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Epoch: 1, Offsets: []int64{14, 6}})
	if err := <-tr.done; err != nil || tr.text[taskID(id, 1, 0)] != "5 zero\n" || tr.text[taskID(id, 1, 1)] != "3 one\n6 one\n" {
		t.Errorf("ReadLogs() from offsets = %q, %v; want line 5 from rank 0 and lines 3 and 6 from rank 1", tr.text, err)
	}
}

// TestReadLogsUsesLogReplicasWhenNodeIsLost reads the log of a lost node from two replicas of different
// lengths. Any server must be able to do so, even without a leader.
func TestReadLogsUsesLogReplicasWhenNodeIsLost(t *testing.T) {
	r := newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	hosts := map[string]*fakeAgent{}
	for _, id := range []string{testNode, "n-000000000002", "n-000000000003"} {
		hosts[id] = r.startFakeAgent(id)
		r.registerNode(id, id, hosts[id].addr, 0)
	}
	id := r.submitJob("x", 1)
	r.placeJob(id, testNode)
	r.reportAllTaskStates(id, testNode, taskRunning)
	task := taskID(id, 1, 0)
	if kept := r.f.State().Task(task).LogKeepers; len(kept) != 2 {
		t.Fatalf("the task's log replicas are on %v, want 2 nodes", kept)
	}
	hosts[testNode].appendLog(task, "one\n")
	c := r.newClient("jane", follower, leader)
	tr := r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Follow: true})
	tr.waitForOutput(t, task, "one\n")
	hosts["n-000000000002"].updateAndNotify(func() { hosts["n-000000000002"].copies[task] = &taskOutput{text: "one\ntwo\n"} })
	hosts["n-000000000003"].updateAndNotify(func() { hosts["n-000000000003"].copies[task] = &taskOutput{text: "one\ntwo\nthree\n"} })
	hosts[testNode].stop()
	tr.waitForOutput(t, task, "one\ntwo\nthree\n")
	r.setLeader("")
	last := r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: id, Rank: 0, Offset: 4})
	if err := <-last.done; err != nil || last.text[task] != "two\nthree\n" {
		t.Errorf("ReadLogs() without a leader = %q, %v; want \"two\nthree\n\"", last.text, err)
	}
	if len(last.notes) != 1 || !strings.Contains(last.notes[0], "rank 0 was read from a replica") {
		t.Errorf("ReadLogs() returned the notes %q, want one note that rank 0 was read from a replica", last.notes)
	}
}

// TestFollowLogsSurvivesFailoverAndJobRestart follows a job's logs from before placement until the
// job finishes. Meanwhile the agent breaks its streams, the leader changes and the gang restarts.
func TestFollowLogsSurvivesFailoverAndJobRestart(t *testing.T) {
	r := newFakeCluster(t)
	leader, other := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	a := r.startFakeAgent(testNode)
	r.registerNode(testNode, "a", a.addr, 0)
	id := r.submitJob("x", 2)
	tr := r.startReadingLogs(r.newClient("jane", other, leader), &pb.ReadLogsRequest{JobId: "x", Rank: allRanks, Follow: true})
	first := taskID(id, 1, 0)
	r.placeJob(id, testNode)
	a.appendLog(first, "step 1\n")
	tr.waitForOutput(t, first, "step 1\n")
	r.reportAllTaskStates(id, testNode, taskRunning)
	a.updateAndNotify(func() { a.cuts = 1 })
	a.appendLog(first, "step 2\n")
	tr.waitForOutput(t, first, "step 1\nstep 2\n")
	a.appendLog(first, "step 3\n")
	tr.waitForOutput(t, first, "step 1\nstep 2\nstep 3\n")

	r.setLeader(other.id)
	a.appendLog(first, "step 4\n")
	tr.waitForOutput(t, first, "step 1\nstep 2\nstep 3\nstep 4\n")

	// Rank 1 fails; the gang is placed again.
	a.endLog(first)
	a.appendLog(taskID(id, 1, 1), "out of memory\n")
	a.endLog(taskID(id, 1, 1))
	r.reportTaskState(id, testNode, 1, taskFailed, 1)
	r.reportTaskState(id, testNode, 0, taskStopped, 0)
	tr.waitForOutput(t, taskID(id, 1, 1), "out of memory\n")
	r.placeJob(id, testNode)
	for rank := range 2 {
		task := taskID(id, 2, rank)
		a.appendLog(task, "again\n")
		tr.waitForOutput(t, task, "again\n")
		a.endLog(task)
	}
	r.reportAllTaskStates(id, testNode, taskRunning)
	r.reportAllTaskStates(id, testNode, taskSucceeded)
	if err := <-tr.done; err != nil {
		t.Error(err)
	}
	if got := tr.text[first]; got != "step 1\nstep 2\nstep 3\nstep 4\n" {
		t.Errorf("the log of rank 0 in attempt 1 is %q, want steps 1 to 4 once each", got)
	}
}

// TestReadLogsReportsMissingLogsOfRanksOnDeadNode checks that the stream returns the logs of the reachable
// ranks, and then an error that names the missing logs.
func TestReadLogsReportsMissingLogsOfRanksOnDeadNode(t *testing.T) {
	for _, follow := range []bool{false, true} {
		r, a, c, id := newClusterWithRunningJob(t)
		b := r.startFakeAgent("n-000000000002")
		r.registerNode("n-000000000002", "b", b.addr, 0)
		two := r.submitJob("two", 2)
		rec := r.f.State().Job(two)
		r.mustApply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{{
			JobId: two, Epoch: rec.Epoch + 1, Tasks: []*pb.TaskPlacement{
				{NodeId: "n-000000000002", Ports: []int32{20001}}, {NodeId: testNode}},
		}}}}})
		a.appendLog(taskID(two, 1, 1), "alive\n")
		a.endLog(taskID(two, 1, 1))
		b.stop()
		now := int64(1)
		for rank, node := range []string{"n-000000000002", testNode} {
			r.mustApply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: node, Reports: []*pb.TaskReport{
				{TaskId: taskID(two, 1, rank), Epoch: 1, State: taskSucceeded, StartedMs: now, EndedMs: now}}}}})
		}
		tr := r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: "two", Rank: allRanks, Follow: follow})
		err := <-tr.done
		checkErrorKind(t, "a dead node", err, kindNotFound)
		if words := fault.From(err).Error(); !strings.Contains(words, "rank 0") || !strings.Contains(words, "node b") || !strings.Contains(words, "is unreachable") {
			t.Errorf("ReadLogs(follow %v) returned the error %q, want it to name rank 0 and the unreachable node b", follow, words)
		}
		if tr.text[taskID(two, 1, 1)] != "alive\n" {
			t.Errorf("ReadLogs(follow %v) = %q, want \"alive\n\" from rank 1", follow, tr.text)
		}
		_ = id
	}
}

// TestReadLogsTimesOutOnHungAgent uses an agent that accepts the call but never responds.
func TestReadLogsTimesOutOnHungAgent(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	r, a, c, id := newClusterWithRunningJob(t)
	a.updateAndNotify(func() { a.hung = true })
	tr := r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: id, Rank: 0})
	checkErrorKind(t, "a hung agent", <-tr.done, kindNotFound)
}

func TestReadLogsSucceedsForTaskThatNeverRan(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	a := r.startFakeAgent(testNode)
	r.registerNode(testNode, "a", a.addr, 0)
	id := r.submitJob("x", 1)
	c := r.newClient("jane", server)
	for _, follow := range []bool{false, true} {
		if follow {
			r.placeJob(id, testNode)
			r.reportTaskState(id, testNode, 0, pb.TaskState_TASK_STATE_RUNNING, 0)
			a.endLog(taskID(id, 1, 0))
			r.reportTaskState(id, testNode, 0, taskSucceeded, 0)
		}
		if err := <-r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Follow: follow}).done; err != nil {
			t.Errorf("ReadLogs(follow %v) for a task that never ran returned %v, want success", follow, err)
		}
	}
}

func TestReadLogsRejectsInvalidRequests(t *testing.T) {
	r, _, c, id := newClusterWithRunningJob(t)
	for name, x := range map[string]struct {
		req  *pb.ReadLogsRequest
		kind pb.ErrorKind
	}{
		"a rank too high":     {&pb.ReadLogsRequest{JobId: id, Rank: 2}, kindNotFound},
		"a negative rank":     {&pb.ReadLogsRequest{JobId: id, Rank: -2}, kindInvalid},
		"a negative offset":   {&pb.ReadLogsRequest{JobId: id, Offset: -1}, kindInvalid},
		"an offset for all":   {&pb.ReadLogsRequest{JobId: id, Rank: allRanks, Offset: 1}, kindInvalid},
		"an attempt to come":  {&pb.ReadLogsRequest{JobId: id, Epoch: 9}, kindNotFound},
		"a job that is not":   {&pb.ReadLogsRequest{JobId: "y"}, kindNotFound},
		"a job without a ID":  {&pb.ReadLogsRequest{}, kindInvalid},
		"more than one reads": {&pb.ReadLogsRequest{JobId: r.submitJob("wide", maxFollowedTasks+1), Rank: allRanks, Follow: true}, kindLimit},
	} {
		checkErrorKind(t, name, <-r.startReadingLogs(c, x.req).done, x.kind)
	}
}

func TestReadLogsWarnsOfIncompleteLogAfterPowerLoss(t *testing.T) {
	const keeper, note = "n-000000000002", "the log of rank 0 is incomplete"
	r := newFakeCluster(t)
	leader := r.startServer("s-000000000001")
	own, other := r.startFakeAgent(testNode), r.startFakeAgent(keeper)
	r.registerNode(testNode, "a", own.addr, 0)
	r.registerNode(keeper, "b", other.addr, 0)
	id := r.submitJob("x", 1)
	r.placeJob(id, testNode)
	r.reportAllTaskStates(id, testNode, taskRunning)
	task, c := taskID(id, 1, 0), r.newClient("jane", leader)
	own.updateAndNotify(func() { own.output[task] = &taskOutput{text: "one\n", ended: true, note: note} })
	for _, replica := range []*taskOutput{{text: "one\ntwo\n"}, {text: "one\ntwo\nthree\n", ended: true}} {
		other.updateAndNotify(func() { other.copies[task] = replica })
		tr, want := r.startReadingLogs(c, &pb.ReadLogsRequest{JobId: id, Rank: allRanks}), note
		if replica.ended {
			want = ""
		}
		if err := <-tr.done; err != nil || tr.text[task] != replica.text || strings.Join(tr.notes, ";") != want {
			t.Errorf("ReadLogs() returned the output %q, notes %q and error %v; want %q and the notes %q",
				tr.text, tr.notes, err, replica.text, want)
		}
	}
}
