package agent

import (
	"llmos/agent/exec"
	"llmos/agent/health"
	"llmos/agent/probe"
	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

// newsMax bounds the news that wait for the supervisor's loop. Senders wait beyond it.
const newsMax = 256

// news is what the supervisor's loop learns from others. The types of this file are all there are.
type news interface {
	// take brings the news into the loop's record. Only the loop calls it.
	take(v *supervisor)
}

// mailbox brings news to the supervisor's loop. Safe for concurrent use.
type mailbox struct {
	news chan news
	done chan struct{} // closed when the loop has ended
}

func newMailbox() *mailbox {
	return &mailbox{news: make(chan news, newsMax), done: make(chan struct{})}
}

// post hands news to the loop; false when it has ended.
func (m *mailbox) post(n news) bool {
	select {
	case m.news <- n:
		return true
	case <-m.done:
		return false
	}
}

// From the session with the servers.
type (
	// desiredChanged says what the servers want to run here: all of it, or what has changed.
	desiredChanged struct{ desired *pb.Desired }
	// reportsRecorded says which reports of tasks the servers have recorded.
	reportsRecorded struct{ reports []*pb.TaskReport }
)

// From the goroutine of a task.
type (
	// taskAttached says that the task has a shim.
	taskAttached struct {
		id     string
		handle *exec.Handle
	}
	// taskUntouched says that nothing of the task had run when an earlier run of the agent ended.
	taskUntouched struct{ id string }
	// taskStatus is what the shim says.
	taskStatus struct {
		id     string
		status exec.Status
	}
	// taskSaving says that the task's processes have gone. Its end follows when what it saved is recorded.
	taskSaving struct{ id string }
	// taskParked is the end of a task whose processes wait for the next attempt.
	taskParked struct {
		exit   exec.Exit
		handle *exec.Handle
	}
	// taskListens says that the program would wait for the next attempt.
	taskListens struct{ id string }
	// taskLeft says that those have gone.
	taskLeft struct{ id string }
	// taskEnded is the task's end, also when it never started.
	taskEnded struct {
		id   string
		exit exec.Exit
	}
)

// From those who watch tasks and devices.
type (
	// taskNoted says that there is a log of what the task uses.
	taskNoted struct{ id string }
	// taskSampled says what the task uses.
	taskSampled struct {
		id     string
		sample *pb.Sample
	}
	// taskTold says what the task has told of its progress by its socket.
	taskTold struct {
		id       string
		progress exec.Progress
	}
	// taskProbed says whether a task of a service answers.
	taskProbed struct {
		id       string
		standing probe.Standing
	}
	// taskWarned is what people are told about the task; empty: nothing any more.
	taskWarned struct{ id, text string }
	// taskExcess says that the task is to be ended for what it did: it uses more than it was granted, or
	// nobody uses it.
	taskExcess struct{ id, reason string }
	// devicesFailed says that errors of devices end tasks.
	devicesFailed struct{ orders []health.Order }
	// taskJudged says whether an error of a device is to blame for the task's failure; empty: none is.
	taskJudged struct {
		id     string
		exit   exec.Exit
		excuse string
	}
	// holderAsked asks for a task that holds one of the devices; the answer is empty when none does.
	holderAsked struct {
		devices map[string]bool
		answer  chan string
	}
)

func (n desiredChanged) take(v *supervisor)  { v.want(n.desired) }
func (n reportsRecorded) take(v *supervisor) { v.recorded(n.reports) }
func (n taskAttached) take(v *supervisor)    { v.attached(n) }
func (n taskUntouched) take(v *supervisor)   { v.untouched(n.id) }
func (n taskStatus) take(v *supervisor)      { v.status(n) }
func (n taskEnded) take(v *supervisor)       { v.ended(n.id, n.exit) }
func (n taskProbed) take(v *supervisor)      { v.probed(n) }
func (n taskWarned) take(v *supervisor)      { v.warned(n) }
func (n taskExcess) take(v *supervisor)      { v.exceeded(n) }
func (n devicesFailed) take(v *supervisor)   { v.devicesFailed(n) }
func (n taskJudged) take(v *supervisor)      { v.judged(n) }
func (n holderAsked) take(v *supervisor)     { n.answer <- v.holder(n.devices) }

func (n taskSaving) take(v *supervisor) {
	if t := v.tasks[n.id]; t != nil {
		v.quiet(t, t.phase)
		t.saving = true
	}
}

func (n taskTold) take(v *supervisor) {
	if t := v.tasks[n.id]; t != nil && t.phase != reconcile.Ended {
		v.progressed(t, n.progress)
	}
}

func (n taskSampled) take(v *supervisor) {
	if t := v.tasks[n.id]; t != nil && t.phase != reconcile.Ended {
		v.tell(t, func(p *pb.Progress) { p.Sample = n.sample })
	}
}

func (n taskNoted) take(v *supervisor) {
	if t := v.tasks[n.id]; t != nil && t.phase != reconcile.Ended {
		v.logs.Follow(t.assignment)
	}
}
