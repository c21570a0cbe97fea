package notifier

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"strings"
	"time"
	"unicode"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

// Message is a notification as its receiver sees it. Its JSON form is the body of a webhook, so the
// keys are part of the compatibility promise.
type Message struct {
	ID        string      `json:"id"`
	Type      string      `json:"type"`
	Timestamp time.Time   `json:"timestamp"`
	Data      messageData `json:"data"`
}

type messageData struct {
	Cluster string   `json:"cluster"`
	Title   string   `json:"title"`
	Message string   `json:"message"`
	Job     *jobData `json:"job,omitempty"`
	Node    string   `json:"node,omitempty"`
	Pool    string   `json:"pool,omitempty"`
}

type jobData struct {
	ID        string     `json:"id"`
	Queue     string     `json:"queue"`
	User      string     `json:"user"`
	State     string     `json:"state"`
	EndReason string     `json:"end_reason,omitempty"`
	ExitCode  int32      `json:"exit_code"`
	Array     *arrayData `json:"array,omitempty"`
	Runs      *runsData  `json:"runs,omitempty"`
}

type arrayData struct {
	Total     int32 `json:"total"`
	Succeeded int32 `json:"succeeded"`
	Failed    int32 `json:"failed"`
	Skipped   int32 `json:"skipped"`
}

// NewTestMessage returns the message that `llmos notify test` sends.
func NewTestMessage(st *state.State, destination string, now time.Time) Message {
	data := messageData{Cluster: clusterName(st), Title: "Test notification", Message: "destination " + destination + " works"}
	return Message{ID: "msg_test_" + rand.Text(), Type: "test", Timestamp: now.UTC(), Data: data}
}

// newMessage returns the message for n. text replaces n.Message.
func newMessage(st *state.State, n *pb.Notification, text string) Message {
	event := enumName(n.Event, "NOTIFY_EVENT_")
	m := Message{ID: n.Id, Timestamp: time.UnixMilli(n.TimeMs).UTC(), Data: messageData{Cluster: clusterName(st), Message: text}}
	if n.Pool != "" {
		m.Type = "pool.failed"
		m.Data.Pool = n.Pool
		m.Data.Title = "Pool " + n.Pool + " is failing"
		return m
	}
	if n.Job == nil {
		m.Type = "node." + event
		m.Data.Node = n.Node
		m.Data.Title = "Node " + n.Node + " is unhealthy"
		return m
	}
	job := &jobData{ID: n.Job.Id, Queue: n.Job.Queue, User: cmp.Or(st.User(n.Job.User).GetName(), n.Job.User), State: state.EnumText(n.Job.State), ExitCode: n.Job.ExitCode}
	if n.Job.EndKind != pb.EndKind_END_KIND_UNSPECIFIED {
		job.EndReason = enumName(n.Job.EndKind, "END_KIND_")
	}
	if a := n.Job.Array; a != nil {
		job.Array = &arrayData{Total: a.Total, Succeeded: a.Succeeded, Failed: a.Failed, Skipped: a.Skipped}
	}
	m.Type = "job." + event
	m.Data.Job = job
	m.Data.Title = "Job " + job.ID + " " + describeJobEvent(n)
	return m
}

func clusterName(st *state.State) string {
	return cmp.Or(st.Cluster().GetName(), st.Cluster().GetClusterId())
}

func enumName(value fmt.Stringer, prefix string) string {
	return strings.ToLower(strings.TrimPrefix(value.String(), prefix))
}

func describeJobEvent(n *pb.Notification) string {
	switch {
	case n.Event == pb.NotifyEvent_NOTIFY_EVENT_PREEMPTED:
		return "was preempted"
	case n.Event == pb.NotifyEvent_NOTIFY_EVENT_STALLED:
		return "is stalled"
	case n.Event == pb.NotifyEvent_NOTIFY_EVENT_DIVERGED:
		return "has diverged"
	case n.Event == pb.NotifyEvent_NOTIFY_EVENT_IDLE:
		return "has idle GPUs"
	case n.Event == pb.NotifyEvent_NOTIFY_EVENT_CRASHING:
		return "keeps crashing"
	case n.Job.State == pb.JobState_JOB_STATE_SCHEDULED:
		return "failed to start a run"
	case n.Job.State == pb.JobState_JOB_STATE_CANCELLED && n.Event == pb.NotifyEvent_NOTIFY_EVENT_FAILED:
		return "was cancelled because a dependency failed"
	case n.Job.State == pb.JobState_JOB_STATE_CANCELLED:
		return "was cancelled"
	}
	return state.EnumText(n.Job.State)
}

// textLines returns the message as inert lines of text for Slack and email. The first line is the
// title.
func (m Message) textLines() []string {
	lines := []string{m.Data.Title}
	if m.Data.Message != "" {
		lines = append(lines, m.Data.Message)
	}
	if job := m.Data.Job; job != nil {
		if a := job.Array; a != nil {
			lines = append(lines, fmt.Sprintf("Array jobs: %d succeeded, %d failed, %d skipped", a.Succeeded, a.Failed, a.Skipped))
		}
		lines = append(lines, job.Runs.textLines()...)
		lines = append(lines, "Queue: "+job.Queue, "User: "+job.User)
	}
	lines = append(lines, "Cluster: "+m.Data.Cluster)
	for i, line := range lines {
		lines[i] = inertText(line)
	}
	return lines
}

// schemePattern matches a word with a colon that a client could take for the start of a link.
var schemePattern = lazyregexp.New(`[A-Za-z][A-Za-z0-9+.-]*:\S`)

// inertText returns text as one line in which a chat or mail client finds no mention, and no link
// other than http and https links.
func inertText(text string) string {
	text = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
	text = strings.ReplaceAll(text, "@", "(at)")
	for strings.Contains(text, `\\`) { // mail clients link UNC paths
		text = strings.ReplaceAll(text, `\\`, `\ \`)
	}
	var out strings.Builder
	for {
		match := schemePattern().FindStringIndex(text)
		if match == nil {
			return out.String() + text
		}
		colon := match[0] + strings.IndexByte(text[match[0]:], ':')
		scheme := strings.ToLower(text[match[0]:colon])
		out.WriteString(text[:colon])
		text = text[colon+1:]
		if scheme == "http" || scheme == "https" {
			out.WriteString(":")
		} else {
			out.WriteString("[:]")
		}
	}
}
