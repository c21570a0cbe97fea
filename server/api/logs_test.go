package api

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const testNode = "n-000000000001"

// transcript collects the output of a ReadLogs stream by task.
type transcript struct {
	mu      sync.Mutex
	text    map[string]string
	order   []string // task IDs, in the order of their first chunk
	notes   []string
	changed chan struct{}
	done    chan error
}

func (r *rig) read(c *client.Client, req *pb.ReadLogsRequest) *transcript {
	tr := &transcript{text: make(map[string]string), changed: make(chan struct{}), done: make(chan error, 1)}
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
			close(tr.changed)
			tr.changed = make(chan struct{})
			return nil
		})
	}()
	return tr
}

// await blocks until the task's collected output equals want.
func (tr *transcript) await(t *testing.T, ctx context.Context, task, want string) {
	t.Helper()
	for {
		tr.mu.Lock()
		got, changed := tr.text[task], tr.changed
		tr.mu.Unlock()
		if got == want {
			return
		}
		select {
		case <-changed:
		case err := <-tr.done:
			tr.done <- err
			tr.mu.Lock()
			got = tr.text[task]
			tr.mu.Unlock()
			if got != want {
				t.Fatalf("ReadLogs(%s) ended with error %v after the output %q, want %q", task, err, got, want)
			}
		case <-ctx.Done():
			t.Fatalf("timed out reading the log of %s: got %q, want %q", task, got, want)
		}
	}
}

// running returns a rig in which one job with two ranks runs on a fake agent.
func running(t *testing.T) (r *rig, a *fakeAgent, c *client.Client, id string) {
	r = newRig(t)
	leader, follower := r.server("s-000000000001"), r.server("s-000000000002")
	a = r.agent(testNode)
	r.node(testNode, "a", a.addr, 0)
	id = r.submit("x", 2)
	r.place(id, testNode)
	r.reportAll(id, testNode, taskRunning)
	return r, a, r.client("jane", follower, leader), id
}

func TestReadLogsReturnsRanksInOrder(t *testing.T) {
	r, a, c, id := running(t)
	a.write(taskID(id, 1, 1), "one\n")
	a.write(taskID(id, 1, 0), "zero\n")
	tr := r.read(c, &pb.ReadLogsRequest{JobId: "x", Rank: allRanks})
	if err := <-tr.done; err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(tr.order, tr.text); got != fmt.Sprintf("[%s %[2]s] map[%[1]s:zero\n %[2]s:one\n]", taskID(id, 1, 0), taskID(id, 1, 1)) {
		t.Errorf("ReadLogs() returned the task order and output %s, want rank 0 with \"zero\", then rank 1 with \"one\"", got)
	}
	one := r.read(c, &pb.ReadLogsRequest{JobId: id, Rank: 1, Offset: 2})
	if err := <-one.done; err != nil || one.text[taskID(id, 1, 1)] != "e\n" {
		t.Errorf("ReadLogs() for rank 1 = %q, %v; want \"e\n\"", one.text, err)
	}
}

// TestReadLogsReportsTruncationUnlessOnlyTailIsRequested checks that a note reports the truncated start of a log,
// unless the client requested only the last lines.
func TestReadLogsReportsTruncationUnlessOnlyTailIsRequested(t *testing.T) {
	r, a, c, id := running(t)
	task := taskID(id, 1, 0)
	a.write(task, "first\nlast\n")
	a.update(func() { a.output[task].gone = 2 })
	for tail, want := range map[int64]string{0: "[6 earlier bytes of output from rank 0 are no longer stored; to store more, increase log_max in the job file] last\n", 9: "[] rst\nlast\n"} {
		tr := r.read(c, &pb.ReadLogsRequest{JobId: id, Rank: 0, TailLines: tail})
		if err := <-tr.done; err != nil || fmt.Sprint(tr.notes)+" "+tr.text[task] != want {
			t.Errorf("ReadLogs(tail %d) returned the output %q, notes %v and error %v; want %q", tail, tr.text, tr.notes, err, want)
		}
	}
}

// TestReadLogsMergesRanksByTimestamp checks the merged order with and without follow.
func TestReadLogsMergesRanksByTimestamp(t *testing.T) {
	r, a, c, id := running(t)
	a.update(func() { a.timed = true })
	a.write(taskID(id, 1, 0), "1 zero\n4 zero\n5 zero\n")
	a.write(taskID(id, 1, 1), "2 one\n3 one\n6 one\n")
	a.end(taskID(id, 1, 0))
	a.end(taskID(id, 1, 1))
	r.reportAll(id, testNode, taskSucceeded)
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
	tr := r.read(c, &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Epoch: 1, Offsets: []int64{14, 6}})
	if err := <-tr.done; err != nil || tr.text[taskID(id, 1, 0)] != "5 zero\n" || tr.text[taskID(id, 1, 1)] != "3 one\n6 one\n" {
		t.Errorf("ReadLogs() from offsets = %q, %v; want line 5 from rank 0 and lines 3 and 6 from rank 1", tr.text, err)
	}
}

// TestReadLogsUsesLogReplicasWhenNodeIsLost reads the log of a lost node from two replicas of different
// lengths. Any server must be able to do so, even without a leader.
func TestReadLogsUsesLogReplicasWhenNodeIsLost(t *testing.T) {
	r := newRig(t)
	leader, follower := r.server("s-000000000001"), r.server("s-000000000002")
	hosts := map[string]*fakeAgent{}
	for _, id := range []string{testNode, "n-000000000002", "n-000000000003"} {
		hosts[id] = r.agent(id)
		r.node(id, id, hosts[id].addr, 0)
	}
	id := r.submit("x", 1)
	r.place(id, testNode)
	r.reportAll(id, testNode, taskRunning)
	task := taskID(id, 1, 0)
	if kept := r.f.State().Task(task).LogKeepers; len(kept) != 2 {
		t.Fatalf("the task's log replicas are on %v, want 2 nodes", kept)
	}
	hosts[testNode].write(task, "one\n")
	c := r.client("jane", follower, leader)
	tr := r.read(c, &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Follow: true})
	ctx := testContext(t)
	tr.await(t, ctx, task, "one\n")
	hosts["n-000000000002"].update(func() { hosts["n-000000000002"].copies[task] = &taskOutput{text: "one\ntwo\n"} })
	hosts["n-000000000003"].update(func() { hosts["n-000000000003"].copies[task] = &taskOutput{text: "one\ntwo\nthree\n"} })
	hosts[testNode].stop()
	tr.await(t, ctx, task, "one\ntwo\nthree\n")
	r.setLeader("")
	last := r.read(c, &pb.ReadLogsRequest{JobId: id, Rank: 0, Offset: 4})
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
	r := newRig(t)
	leader, other := r.server("s-000000000001"), r.server("s-000000000002")
	a := r.agent(testNode)
	r.node(testNode, "a", a.addr, 0)
	id := r.submit("x", 2)
	tr := r.read(r.client("jane", other, leader), &pb.ReadLogsRequest{JobId: "x", Rank: allRanks, Follow: true})
	ctx := testContext(t)
	first := taskID(id, 1, 0)
	r.place(id, testNode)
	a.write(first, "step 1\n")
	tr.await(t, ctx, first, "step 1\n")
	r.reportAll(id, testNode, taskRunning)
	a.update(func() { a.cuts = 1 })
	a.write(first, "step 2\n")
	tr.await(t, ctx, first, "step 1\nstep 2\n")
	a.write(first, "step 3\n")
	tr.await(t, ctx, first, "step 1\nstep 2\nstep 3\n")

	r.setLeader(other.id)
	a.write(first, "step 4\n")
	tr.await(t, ctx, first, "step 1\nstep 2\nstep 3\nstep 4\n")

	// Rank 1 fails; the gang is placed again.
	a.end(first)
	a.write(taskID(id, 1, 1), "out of memory\n")
	a.end(taskID(id, 1, 1))
	r.report(id, testNode, 1, taskFailed, 1)
	r.report(id, testNode, 0, taskStopped, 0)
	tr.await(t, ctx, taskID(id, 1, 1), "out of memory\n")
	r.place(id, testNode)
	for rank := range 2 {
		task := taskID(id, 2, rank)
		a.write(task, "again\n")
		tr.await(t, ctx, task, "again\n")
		a.end(task)
	}
	r.reportAll(id, testNode, taskRunning)
	r.reportAll(id, testNode, taskSucceeded)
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
		r, a, c, id := running(t)
		b := r.agent("n-000000000002")
		r.node("n-000000000002", "b", b.addr, 0)
		two := r.submit("two", 2)
		rec := r.f.State().Job(two)
		r.must(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{{
			JobId: two, Epoch: rec.Epoch + 1, Tasks: []*pb.TaskPlacement{
				{NodeId: "n-000000000002", Ports: []int32{20001}}, {NodeId: testNode}},
		}}}}})
		a.write(taskID(two, 1, 1), "alive\n")
		a.end(taskID(two, 1, 1))
		b.stop()
		now := int64(1)
		for rank, node := range []string{"n-000000000002", testNode} {
			r.must(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: node, Reports: []*pb.TaskReport{
				{TaskId: taskID(two, 1, rank), Epoch: 1, State: taskSucceeded, StartedMs: now, EndedMs: now}}}}})
		}
		tr := r.read(c, &pb.ReadLogsRequest{JobId: "two", Rank: allRanks, Follow: follow})
		err := <-tr.done
		wantKind(t, "a dead node", err, kindNotFound)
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
	r, a, c, id := running(t)
	a.update(func() { a.hung = true })
	tr := r.read(c, &pb.ReadLogsRequest{JobId: id, Rank: 0})
	wantKind(t, "a hung agent", <-tr.done, kindNotFound)
}

func TestReadLogsSucceedsForTaskThatNeverRan(t *testing.T) {
	r := newRig(t)
	server := r.server("s-000000000001")
	a := r.agent(testNode)
	r.node(testNode, "a", a.addr, 0)
	id := r.submit("x", 1)
	c := r.client("jane", server)
	for _, follow := range []bool{false, true} {
		if follow {
			r.place(id, testNode)
			r.report(id, testNode, 0, pb.TaskState_TASK_STATE_RUNNING, 0)
			a.end(taskID(id, 1, 0))
			r.report(id, testNode, 0, taskSucceeded, 0)
		}
		if err := <-r.read(c, &pb.ReadLogsRequest{JobId: id, Rank: allRanks, Follow: follow}).done; err != nil {
			t.Errorf("ReadLogs(follow %v) for a task that never ran returned %v, want success", follow, err)
		}
	}
}

func TestReadLogsRejectsInvalidRequests(t *testing.T) {
	r, _, c, id := running(t)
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
		"more than one reads": {&pb.ReadLogsRequest{JobId: r.submit("wide", maxFollowedTasks+1), Rank: allRanks, Follow: true}, kindLimit},
	} {
		wantKind(t, name, <-r.read(c, x.req).done, x.kind)
	}
}

func TestReadLogsWarnsOfIncompleteLogAfterPowerLoss(t *testing.T) {
	const keeper, note = "n-000000000002", "the log of rank 0 is incomplete"
	r := newRig(t)
	leader := r.server("s-000000000001")
	own, other := r.agent(testNode), r.agent(keeper)
	r.node(testNode, "a", own.addr, 0)
	r.node(keeper, "b", other.addr, 0)
	id := r.submit("x", 1)
	r.place(id, testNode)
	r.reportAll(id, testNode, taskRunning)
	task, c := taskID(id, 1, 0), r.client("jane", leader)
	own.update(func() { own.output[task] = &taskOutput{text: "one\n", ended: true, note: note} })
	for _, replica := range []*taskOutput{{text: "one\ntwo\n"}, {text: "one\ntwo\nthree\n", ended: true}} {
		other.update(func() { other.copies[task] = replica })
		tr, want := r.read(c, &pb.ReadLogsRequest{JobId: id, Rank: allRanks}), note
		if replica.ended {
			want = ""
		}
		if err := <-tr.done; err != nil || tr.text[task] != replica.text || strings.Join(tr.notes, ";") != want {
			t.Errorf("ReadLogs() returned the output %q, notes %q and error %v; want %q and the notes %q",
				tr.text, tr.notes, err, replica.text, want)
		}
	}
}
