package serverconn

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"llmos/agent/content"
	pb "llmos/proto/llmos/v1"
)

// Limits on reports in flight. Excess reports stay in the Outbox, where a task's newer report
// replaces its older report.
const (
	maxReportsPerMessage = 512
	maxUnackedMessages   = 64
)

// Outbox queues reports for the servers. A report stays queued until it is acknowledged or replaced
// by a newer report for the same task, so the number of tasks bounds the size. Each new session
// resends the unacknowledged reports, starting at sequence number 1. An Outbox is safe for
// concurrent use.
type Outbox struct {
	mu         sync.Mutex
	seq        uint64                    // sequence number of the session's latest message
	acked      uint64                    // highest acknowledged sequence number; at most seq
	pending    map[string]*pb.TaskReport // latest unacknowledged report, by task ID
	sentSeq    map[string]uint64         // sequence number of each pending report that was sent, by task ID
	progress   map[string]*pb.Progress   // unsent progress, by task ID
	nodeSample *pb.NodeSample            // latest unsent sample
	ready      chan struct{}             // signaled when there may be unsent reports

	// Unacknowledged checkpoint reports, by checkpoint key.
	checkpoints map[string]*pendingCheckpointReport
}

// pendingCheckpointReport is an unacknowledged checkpoint report.
type pendingCheckpointReport struct {
	report  *pb.CheckpointReport
	sentSeq uint64 // 0 if not sent yet
}

// NewOutbox returns an empty Outbox.
func NewOutbox() *Outbox {
	return &Outbox{pending: map[string]*pb.TaskReport{}, sentSeq: map[string]uint64{}, progress: map[string]*pb.Progress{},
		ready: make(chan struct{}, 1), checkpoints: map[string]*pendingCheckpointReport{}}
}

// Ready returns a channel that is signaled when there may be unsent reports.
func (o *Outbox) Ready() <-chan struct{} { return o.ready }

func (o *Outbox) wake() {
	select {
	case o.ready <- struct{}{}:
	default:
	}
}

// PutTaskReport queues a report, replacing any older report for the same task.
func (o *Outbox) PutTaskReport(r *pb.TaskReport) {
	o.mu.Lock()
	o.pending[r.GetTaskId()] = r
	delete(o.sentSeq, r.GetTaskId())
	o.mu.Unlock()
	o.wake()
}

// PutCheckpointReport queues a report, replacing any older report for the same checkpoint. A
// repeated report of a loss is discarded, because the first report has the cause of the loss.
func (o *Outbox) PutCheckpointReport(r *pb.CheckpointReport) {
	c := r.GetCheckpoint()
	key := fmt.Sprintf("%s, epoch %d", content.KeyFromProto(c), c.GetEpoch()) // two attempts can save the same step
	// A rejected checkpoint has no digest and is identified by name.
	if len(c.GetManifestSha256()) == 0 {
		key += " refused " + c.GetName()
	}
	o.mu.Lock()
	if old := o.checkpoints[key]; old == nil || !isSameLoss(old.report, r) {
		o.checkpoints[key] = &pendingCheckpointReport{report: r}
	}
	o.mu.Unlock()
	o.wake()
}

func isSameLoss(a, b *pb.CheckpointReport) bool {
	return a.GetLost() && b.GetLost() && bytes.Equal(a.GetCheckpoint().GetManifestSha256(), b.GetCheckpoint().GetManifestSha256())
}

// PutProgress queues a task's latest progress.
func (o *Outbox) PutProgress(p *pb.Progress) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.progress[p.GetTaskId()] = p
}

// TakeProgress removes and returns the queued progress, sorted by task ID.
func (o *Outbox) TakeProgress() []*pb.Progress {
	o.mu.Lock()
	defer o.mu.Unlock()
	out := slices.SortedFunc(maps.Values(o.progress), func(a, b *pb.Progress) int { return cmp.Compare(a.GetTaskId(), b.GetTaskId()) })
	clear(o.progress)
	return out
}

// PutNodeSample queues a node sample, replacing any unsent sample.
func (o *Outbox) PutNodeSample(s *pb.NodeSample) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.nodeSample = s
}

// TakeNodeSample removes and returns the queued node sample, or nil if there is none.
func (o *Outbox) TakeNodeSample() *pb.NodeSample {
	o.mu.Lock()
	defer o.mu.Unlock()
	s := o.nodeSample
	o.nodeSample = nil
	return s
}

// TakeReports returns the next message of unsent reports. It returns nil if there are none or if
// too many messages are unacknowledged.
func (o *Outbox) TakeReports() *pb.Reports {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.seq-o.acked >= maxUnackedMessages {
		return nil
	}
	var ids []string
	for id := range o.pending {
		if _, sent := o.sentSeq[id]; !sent {
			ids = append(ids, id)
		}
	}
	keys := o.unsentCheckpointKeys()
	if len(ids) == 0 && len(keys) == 0 {
		return nil
	}
	slices.Sort(ids)
	if len(ids) > maxReportsPerMessage {
		ids = ids[:maxReportsPerMessage]
		o.wake()
	}
	o.seq++
	m := &pb.Reports{Seq: o.seq}
	for _, id := range ids {
		o.sentSeq[id] = o.seq
		m.Reports = append(m.Reports, proto.CloneOf(o.pending[id]))
	}
	for _, key := range keys {
		o.checkpoints[key].sentSeq = o.seq
		m.Checkpoints = append(m.Checkpoints, o.checkpoints[key].report)
	}
	return m
}

// unsentCheckpointKeys returns the keys of the checkpoint reports for the next message. o.mu must
// be held.
func (o *Outbox) unsentCheckpointKeys() (keys []string) {
	for key, s := range o.checkpoints {
		if s.sentSeq == 0 {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	if len(keys) > maxReportsPerMessage {
		keys = keys[:maxReportsPerMessage]
		o.wake()
	}
	return keys
}

// Acknowledge removes and returns the reports sent in messages up to and including seq.
func (o *Outbox) Acknowledge(seq uint64) (tasks []*pb.TaskReport, checkpoints []*pb.CheckpointReport) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.acked = max(o.acked, min(seq, o.seq))
	for id, sent := range o.sentSeq {
		if sent <= o.acked {
			tasks = append(tasks, o.pending[id])
			delete(o.pending, id)
			delete(o.sentSeq, id)
		}
	}
	for key, s := range o.checkpoints {
		if s.sentSeq > 0 && s.sentSeq <= o.acked {
			checkpoints = append(checkpoints, s.report)
			delete(o.checkpoints, key)
		}
	}
	if len(o.sentSeq) < len(o.pending) || len(o.checkpoints) > 0 {
		o.wake()
	}
	return tasks, checkpoints
}

// UnackedCount returns the number of unacknowledged messages in this session.
func (o *Outbox) UnackedCount() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.seq - o.acked
}

// ResetForNewSession resets the sequence numbers and marks all unacknowledged reports as unsent.
func (o *Outbox) ResetForNewSession() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.seq, o.acked = 0, 0
	clear(o.sentSeq)
	for _, s := range o.checkpoints {
		s.sentSeq = 0
	}
	if len(o.pending) > 0 || len(o.checkpoints) > 0 {
		o.wake()
	}
}

// RemoveTask discards a task's pending report and progress.
func (o *Outbox) RemoveTask(id string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.pending, id)
	delete(o.sentSeq, id)
	delete(o.progress, id)
}
