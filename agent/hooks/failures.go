package hooks

import (
	"maps"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/transport/datadir"
)

// This file stores and reports the node's hook failures. The node reports one failure for each job,
// because the servers limit the nodes that each job drains.

const failuresFile = "failures.json"

// failures is the content of failuresFile.
type failures struct {
	Health      string          `json:"health,omitempty"` // empty if the health check passes
	Prologs     []prologFailure `json:"prologs,omitempty"`
	PrologCount int             `json:"prolog_count,omitempty"` // number of failures since the last success
	// FailedJobs has the keys of the latest jobs that have failed since the last success.
	FailedJobs []string `json:"failed_jobs,omitempty"`
}

// prologFailure is the latest failed prolog of one job.
type prologFailure struct {
	Message  string    `json:"message"`
	JobKey   string    `json:"job_key,omitempty"`
	TaskID   string    `json:"task_id,omitempty"`
	FailedMS int64     `json:"failed_ms,omitempty"`
	Until    time.Time `json:"until"` // when the node may try the next task
}

// loadFailures loads the failures of the hooks that are still configured. m.mu must be held.
func (m *Manager) loadFailures() {
	var stored struct {
		failures
		// Earlier releases store a single prolog failure.
		Prolog      string    `json:"prolog"`
		PrologUntil time.Time `json:"prolog_until"`
	}
	if _, err := datadir.ReadJSON(filepath.Join(m.dir, failuresFile), &stored); err != nil {
		m.Log.Warn("failed to read the recorded hook failures", "error", err)
	}
	m.failures = stored.failures
	f := stored.failures
	f.Prologs = slices.Clone(f.Prologs)
	if stored.Prolog != "" {
		f.Prologs = append(f.Prologs, prologFailure{Message: stored.Prolog, Until: stored.PrologUntil})
	}
	if m.Prolog == "" {
		f = failures{Health: f.Health}
	}
	if m.HealthCheck == "" {
		f.Health = ""
	}
	latest := time.Now().Add(maxRetryDelay)
	for i, p := range f.Prologs {
		if p.Until.After(latest) { // the clock was set back
			f.Prologs[i].Until = latest
		}
	}
	m.setFailures(f)
}

// recordPrologResult updates the failures after a prolog has run. m.mu must be held.
func (m *Manager) recordPrologResult(t Task, started time.Time, err error) {
	f := m.failures
	isOwn := func(p prologFailure) bool { return p.JobKey == t.Context.GetJobKey() }
	isConcurrent := func(p prologFailure) bool { return p.FailedMS >= started.UnixMilli() }
	own := slices.IndexFunc(f.Prologs, isOwn)
	if own >= 0 && isConcurrent(f.Prologs[own]) {
		return // the prolog of another task of the job has failed in the meantime
	}
	f.Prologs = slices.DeleteFunc(slices.Clone(f.Prologs), isOwn)
	isFirst := !slices.ContainsFunc(f.Prologs, isConcurrent)
	if err == nil {
		if isFirst {
			f.PrologCount = 0
			f.FailedJobs = nil
		}
		m.setFailures(f)
		return
	}
	// A job that fails again is no further evidence against the node.
	key := t.Context.GetJobKey()
	isRepeat := slices.Contains(f.FailedJobs, key)
	if key != "" && !isRepeat {
		f.FailedJobs = append(slices.Clip(f.FailedJobs), key)
		f.FailedJobs = f.FailedJobs[max(len(f.FailedJobs)-limits.HookFailures, 0):]
	}
	if isFirst && !isRepeat { // prologs that fail together double the delay only once
		f.PrologCount++
	}
	now := time.Now()
	delay := backoff.Delay(minRetryDelay, maxRetryDelay, max(f.PrologCount-1, 0))
	f.Prologs = append(f.Prologs, prologFailure{Message: err.Error(), JobKey: t.Context.GetJobKey(), TaskID: t.ID, FailedMS: now.UnixMilli(), Until: now.Add(delay)})
	m.setFailures(f)
	wake(m.retrySoon)
}

// setFailures stores f and reports the node's failures. m.mu must be held.
func (m *Manager) setFailures(f failures) {
	if old := m.failures; f.Health != old.Health || f.PrologCount != old.PrologCount || !slices.Equal(f.Prologs, old.Prologs) {
		m.failures = f
		if err := m.DataDir.WriteJSON(filepath.Join(dirName, failuresFile), f); err != nil {
			m.Log.Warn("failed to record a hook failure; the failure is lost if the agent restarts", "error", err)
		}
	}
	m.publish()
}

// publish reports the node's failures if they have changed. The health check comes last, because the
// servers may ignore its failure. m.mu must be held.
func (m *Manager) publish() {
	var all []*pb.HookFailure
	for _, p := range m.failures.Prologs {
		all = mergeFailure(all, &pb.HookFailure{Hook: pb.Hook_HOOK_PROLOG, Message: p.Message, JobKey: p.JobKey, TaskId: p.TaskID, FailedMs: p.FailedMS})
	}
	for _, name := range m.failedEpilogs() {
		e := m.epilogs[name]
		f := &pb.HookFailure{Hook: pb.Hook_HOOK_EPILOG, Message: e.Failure}
		if e.FailedMS != 0 { // the job is not to blame for an epilog that has not run
			f.JobKey = e.JobKey
			f.TaskId = e.Tasks[0]
			f.FailedMs = e.FailedMS
		}
		all = mergeFailure(all, f)
	}
	if len(all) >= limits.HookFailures {
		// With so many failing jobs, the node is the likely cause. A failure without a job drains it.
		all = all[:limits.HookFailures-1]
		all[0].JobKey = ""
	}
	if m.failures.Health != "" {
		all = append(all, &pb.HookFailure{Hook: pb.Hook_HOOK_HEALTH_CHECK, Message: m.failures.Health})
	}
	if !slices.EqualFunc(all, m.reported, func(x, y *pb.HookFailure) bool { return proto.Equal(x, y) }) {
		m.reported = all
		m.Report(all)
	}
}

// mergeFailure adds f to a list that has one failure for each job. A job's entry has the message of
// its first failure in the list, and the task and the time of its latest failure.
func mergeFailure(all []*pb.HookFailure, f *pb.HookFailure) []*pb.HookFailure {
	i := slices.IndexFunc(all, func(other *pb.HookFailure) bool { return other.JobKey == f.JobKey })
	if i < 0 {
		return append(all, f)
	}
	if f.FailedMs > all[i].FailedMs {
		all[i].TaskId = f.TaskId
		all[i].FailedMs = f.FailedMs
	}
	return all
}

// failedEpilogs returns the sorted names of the epilogs that have failed. m.mu must be held.
func (m *Manager) failedEpilogs() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.epilogs)), func(name string) bool { return m.epilogs[name].Failure == "" })
}

// Summary returns the first of a node's failures without its job, or nil.
func Summary(all []*pb.HookFailure) *pb.HookFailure {
	if len(all) == 0 {
		return nil
	}
	return &pb.HookFailure{Hook: all[0].Hook, Message: all[0].Message}
}
