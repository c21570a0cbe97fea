package notifier

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"llmos/fsm/access"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

const (
	maxAge           = 24 * time.Hour // age at which a notification expires
	minRetryDelay    = 250 * time.Millisecond
	maxRetryDelay    = 5 * time.Minute
	maxBatchSize     = 100             // delivery attempts per acknowledgement
	maxBatchDuration = 2 * time.Second // a batch starts no attempt after this time
	// maxConsecutiveFailures is the number of rejections after which the whole receiver counts as
	// unavailable. Fewer rejections may be caused by the messages.
	maxConsecutiveFailures = 8
	proposeTimeout         = 30 * time.Second
	proposeRetryDelay      = time.Second
)

// worker delivers the notifications of one destination in batches.
//
// After a rejection, only the rejected notifications wait for the backoff, so that one unacceptable
// message does not block the messages after it. If the receiver is unavailable or has requested a
// pause, all of them wait.
type worker struct {
	Cluster
	id        destinationID
	sender    *Sender
	summaries *summaryCache
	backoff   backoff.Backoff
	failures  map[string]int // failed attempts by notification ID
	retryAt   time.Time      // time of the next attempt for the notifications in failures
	paused    bool           // retryAt applies to new notifications too
}

func newWorker(c Cluster, id destinationID, summaries *summaryCache) *worker {
	return &worker{Cluster: c, id: id, summaries: summaries, sender: NewSender(c.Keys), backoff: backoff.New(minRetryDelay, maxRetryDelay)}
}

// run delivers until the destination has no pending notifications or ctx is canceled.
func (w *worker) run(ctx context.Context) {
	defer w.sender.Close()
	for ctx.Err() == nil {
		st := w.State()
		d := st.Destination(w.id.user, w.id.name)
		if d.GetPending() == 0 || idOf(d) != w.id {
			return
		}
		var due []*pb.Notification
		if !w.mustWait() {
			due = w.selectDue(slices.Collect(st.Outbox(d)))
		}
		if len(due) == 0 {
			_ = ctxtime.Sleep(ctx, scanInterval) // the loop's condition checks ctx
			continue
		}
		if err := w.acknowledge(ctx, w.deliverBatch(ctx, d, due)); err != nil && ctx.Err() == nil {
			w.Log.Warn("failed to record delivered notifications", "destination", d.Name, "user", d.User, "err", err)
			_ = ctxtime.Sleep(ctx, proposeRetryDelay)
		}
	}
}

// mustWait reports whether all notifications wait, either for the backoff or for the end of a
// stored pause.
func (w *worker) mustWait() bool {
	return w.paused && time.Now().Before(w.retryAt) || w.hasStoredPause()
}

func (w *worker) hasStoredPause() bool {
	return RemainingPause(w.State().Destination(w.id.user, w.id.name), w.Now()) > 0
}

// selectDue returns the notifications that may be attempted now, those with the fewest failures
// first. It also forgets the failures of notifications that have left the outbox.
func (w *worker) selectDue(pending []*pb.Notification) []*pb.Notification {
	failures := map[string]int{}
	for _, n := range pending {
		if count := w.failures[n.Id]; count > 0 {
			failures[n.Id] = count
		}
	}
	w.failures = failures
	if time.Now().Before(w.retryAt) {
		return slices.DeleteFunc(pending, func(n *pb.Notification) bool { return failures[n.Id] > 0 })
	}
	slices.SortStableFunc(pending, func(a, b *pb.Notification) int { return cmp.Compare(failures[a.Id], failures[b.Id]) })
	return pending
}

// deliverBatch attempts the first notifications of due, and schedules the retry of those that fail.
func (w *worker) deliverBatch(ctx context.Context, d *pb.Destination, due []*pb.Notification) *pb.RecordDeliveries {
	record := &pb.RecordDeliveries{User: d.User, Destination: d.Name}
	settle := func(n *pb.Notification, outcome pb.DeliveryOutcome) {
		record.Results = append(record.Results, &pb.DeliveryResult{Index: n.Index, Ordinal: n.Ordinal, Outcome: outcome})
	}
	oldestMS := w.Now().Add(-maxAge).UnixMilli()
	var fresh []*pb.Notification
	for _, n := range due {
		if n.TimeMs < oldestMS {
			settle(n, pb.DeliveryOutcome_DELIVERY_OUTCOME_EXPIRED)
		} else if len(fresh) < maxBatchSize {
			fresh = append(fresh, n)
		}
	}
	start := time.Now()
	consecutiveFailures := 0
	var pause time.Duration
	w.paused = false
	for _, n := range fresh {
		// The destination may have been removed, or the notification dropped, since the batch began.
		if w.paused || w.hasStoredPause() || ctx.Err() != nil || time.Since(start) > maxBatchDuration || !w.State().IsInOutbox(n) {
			break
		}
		message, visible := w.messageForOwner(d, n)
		if !visible {
			settle(n, pb.DeliveryOutcome_DELIVERY_OUTCOME_WITHHELD)
			continue
		}
		err := w.send(ctx, d, message)
		if err == nil {
			settle(n, pb.DeliveryOutcome_DELIVERY_OUTCOME_DELIVERED)
			consecutiveFailures = 0
			w.backoff.Reset()
			continue
		}
		RecordError(record, err)
		pause = requestedPause(err)
		w.failures[n.Id]++
		consecutiveFailures++
		w.paused = consecutiveFailures >= maxConsecutiveFailures || !errors.As(err, new(rejectedError))
	}
	if record.Error != "" && (w.paused || !start.Before(w.retryAt)) {
		w.retryAt = time.Now().Add(max(w.backoff.Next(), pause))
	}
	return record
}

func (w *worker) send(ctx context.Context, d *pb.Destination, m Message) error {
	if w.Send != nil {
		return w.Send(ctx, d, m)
	}
	return w.sender.Send(ctx, w.State().NotifySettings(), d, m)
}

// messageForOwner returns the message for n with only what the destination's owner may see now.
// visible is false if the owner may not see the event at all, or if the limited credential that
// created the destination is no longer valid. An owner without a login gets only the events of their
// own jobs, which outlast the login.
func (w *worker) messageForOwner(d *pb.Destination, n *pb.Notification) (m Message, visible bool) {
	owner, err := w.Authorizer.ForUser(d.User, d.Limit)
	switch {
	case err != nil, d.Credential != "" && !w.Authorizer.IsCredentialValid(d.Credential):
		return Message{}, false
	case n.Job.GetUser() != d.User && !w.Authorizer.MayAct(access.Destination, d.User, cmp.Or(n.Job.GetQueue(), access.RootQueue)):
		return Message{}, false
	case n.Job == nil && !owner.IsAllowed(access.ManageNodes, access.RootQueue, ""):
		return Message{}, false
	case n.Job != nil && !owner.IsAllowed(access.ViewJobs, n.Job.Queue, n.Job.User):
		return Message{}, false
	}
	m = newMessage(w.State(), n, w.JobHider(owner).HideInText(n.Message))
	if n.Job.GetArray() != nil {
		m.Data.Job.Runs = w.summaries.summary(n)
	}
	return m, true
}

// acknowledge commits the results of a batch.
func (w *worker) acknowledge(ctx context.Context, record *pb.RecordDeliveries) error {
	if len(record.Results) == 0 && record.Error == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	if err := ctx.Err(); err != nil {
		return err
	}
	results, err := w.Propose(ctx, &pb.Command{Op: &pb.Command_RecordDeliveries{RecordDeliveries: record}})
	if err != nil {
		return err
	}
	return fault.Of(results[0].GetFault())
}
