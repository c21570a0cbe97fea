package state

import (
	"encoding/binary"
	"iter"

	pb "llmos/proto/llmos/v1"
)

// DayMS is the number of milliseconds in a UTC day.
const DayMS = 24 * 60 * 60 * 1000

// usageKey returns a key that sorts by day, queue and user. The user is the last part, so user
// names may contain any bytes.
func usageKey(day int64, queue, user string) []byte {
	key := binary.BigEndian.AppendUint64(make([]byte, 0, 9+len(queue)+len(user)), uint64(day))
	return append(append(append(key, queue...), 0), user...)
}

// UsageDays iterates over the daily usage records starting at fromDay, oldest first. Days are
// counted from 1970-01-01 UTC.
func (s *State) UsageDays(fromDay int64) iter.Seq[*pb.UsageDay] {
	return func(yield func(*pb.UsageDay) bool) {
		for _, r := range s.usage.Root().AscendFrom(usageKey(max(fromDay, 0), "", "")) {
			if !yield(r.rec) {
				return
			}
		}
	}
}

// AddUsage adds to the usage record for a day, queue and user. Sums saturate instead of
// overflowing.
func (t *Txn) AddUsage(more *pb.UsageDay) {
	key := usageKey(more.Day, more.Queue, more.User)
	old := t.usage.record(key)
	sum := CopyUsageDay(more)
	sum.GpuMilliMs = SaturatingAdd(old.GetGpuMilliMs(), more.GpuMilliMs)
	sum.CpuMilliMs = SaturatingAdd(old.GetCpuMilliMs(), more.CpuMilliMs)
	sum.Jobs = SaturatingAdd(old.GetJobs(), more.Jobs)
	sum.Requests = SaturatingAdd(old.GetRequests(), more.Requests)
	sum.PromptTokens = SaturatingAdd(old.GetPromptTokens(), more.PromptTokens)
	sum.CompletionTokens = SaturatingAdd(old.GetCompletionTokens(), more.CompletionTokens)
	sum.Waits = SaturatingAdd(old.GetWaits(), more.Waits)
	sum.WaitMs = SaturatingAdd(old.GetWaitMs(), more.WaitMs)
	sum.GpuMeasuredMilliMs = SaturatingAdd(old.GetGpuMeasuredMilliMs(), more.GpuMeasuredMilliMs)
	sum.GpuUsedMilliMs = SaturatingAdd(old.GetGpuUsedMilliMs(), more.GpuUsedMilliMs)
	sum.GpuModels = old.GetGpuModels()
	for _, m := range more.GpuModels {
		sum.GpuModels = AddModelUsage(sum.GpuModels, m)
	}
	t.usage.putRecord(key, sum)
}

// HasUsage reports whether a usage record exists for the day, queue and user.
func (t *Txn) HasUsage(day int64, queue, user string) bool {
	return t.usage.record(usageKey(day, queue, user)) != nil
}

// UsageCount returns the number of usage records.
func (t *Txn) UsageCount() int { return t.usage.Len() }

// UsageBefore returns up to limit usage records from before day, oldest first.
func (t *Txn) UsageBefore(day int64, limit int) (out []*pb.UsageDay) {
	for r := range valuesWithPrefix(t.usage.Root(), nil) {
		if len(out) == limit || r.rec.Day >= day {
			break
		}
		out = append(out, r.rec)
	}
	return out
}

// DeleteUsage deletes a usage record.
func (t *Txn) DeleteUsage(u *pb.UsageDay) { t.usage.removeRecord(usageKey(u.Day, u.Queue, u.User)) }

// SetBillingEnded records that a task's allocation has been charged for the last time.
func (t *Txn) SetBillingEnded(task *pb.Task) {
	key := taskKey(task.JobId, task.Epoch, task.Rank)
	next := CopyAllocation(t.allocations.record(key))
	next.BillingEnded = true
	t.allocations.putRecord(key, next)
}
