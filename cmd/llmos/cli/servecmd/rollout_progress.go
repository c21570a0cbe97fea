package servecmd

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// maxCrashRounds is the number of rounds of crashes after which the CLI stops waiting.
const maxCrashRounds = 3

// RolloutStatusFormatter is the statusFormatter for the rollout of a service revision. Its methods
// do not print or read the clock.
type RolloutStatusFormatter struct {
	tty      bool
	revision uint64 // target revision; 0 means the latest in the first view
	blocked  bool   // the server reported at submission that no new replica can start

	last              *pb.JobView
	startTime         time.Time
	reportedByReplica map[string]string      // last status printed for each replica
	reason            string                 // reason for the service's latest decision, as printed
	pendingByReplica  map[string]timedReason // pending reasons by replica ID
	earlierCrashMS    int64                  // the latest round of crashes in the first view
	crashing          bool                   // failure describes a crash loop
	sawRollout        bool                   // a view has shown the rollout in progress
	Done              bool                   // the rollout is complete
	failure           *fault.Error           // why the rollout cannot complete
}

// timedReason is a pending reason and the time when the reason first appeared.
type timedReason struct {
	reason string
	at     time.Time
}

// Observe records a new view of the service and returns one message for each notable change.
func (f *RolloutStatusFormatter) Observe(v *pb.JobView, now time.Time) (messages []string) {
	first := f.last == nil
	if first {
		f.startTime, f.reportedByReplica, f.pendingByReplica = now, map[string]string{}, map[string]timedReason{}
		f.reason = v.GetJob().GetServing().GetReason()
		f.earlierCrashMS = v.GetJob().GetServing().GetCrashes().GetRoundMs()
	}
	f.last = v
	status := v.GetJob().GetServing()
	if f.revision == 0 {
		f.revision = status.GetRevision()
	}
	addMessage := func(format string, args ...any) { messages = append(messages, fmt.Sprintf(format, args...)) }
	for _, r := range v.Replicas {
		if word := f.observeReplica(r, now); word != "" && word != f.reportedByReplica[r.JobId] {
			f.reportedByReplica[r.JobId] = word
			addMessage("%s %s", r.JobId, word)
		}
	}
	if reason := clibase.SanitizeLine(status.GetReason()); reason != f.reason && reason != "" {
		f.reason = reason
		addMessage("%s: %s", v.GetJob().GetId(), reason)
	}
	f.evaluateOutcome(v)
	return append(messages, f.DelayedMessages(now)...)
}

// isTargetReplica reports whether r belongs to the target revision and is not being retired.
func (f *RolloutStatusFormatter) isTargetReplica(r *pb.ReplicaView) bool {
	return r.GetStatus().GetRevision() == f.revision && r.GetStatus().GetRetireMs() == 0
}

// observeReplica records the state of a replica and returns the status to print. It returns "" for
// a pending replica or a replica of another revision.
func (f *RolloutStatusFormatter) observeReplica(r *pb.ReplicaView, now time.Time) string {
	if !f.isTargetReplica(r) {
		return ""
	}
	if r.State != pb.JobState_JOB_STATE_PENDING {
		delete(f.pendingByReplica, r.JobId)
	} else if reason := clibase.SanitizeLine(r.Reason); f.pendingByReplica[r.JobId].reason != reason {
		f.pendingByReplica[r.JobId] = timedReason{reason, now}
	}
	switch {
	case r.GetStatus().GetReady():
		return "is ready"
	case r.State == pb.JobState_JOB_STATE_RUNNING:
		return "is starting"
	}
	return ""
}

// keepsCrashing reports whether the server counts a crash loop of the target revision that no
// rollback will end. The status also holds a series that has ended, so a new crash is required.
func (f *RolloutStatusFormatter) keepsCrashing(service *pb.Job) bool {
	status := service.GetServing()
	canRollBack := status.GetPrevious() != nil && status.Rollout != pb.RolloutState_ROLLOUT_STATE_DONE
	if canRollBack && !service.GetSpec().GetService().GetRollout().GetKeep() {
		return false
	}
	crashes := status.GetCrashes()
	return crashes.GetRounds() >= maxCrashRounds && crashes.Revision == f.revision && crashes.RoundMs > f.earlierCrashMS
}

// CountReadyReplicas returns the number of ready replicas of the target revision and the desired
// number.
func (f *RolloutStatusFormatter) CountReadyReplicas() (ready, wanted int32) {
	for _, r := range f.last.GetReplicas() {
		if f.isTargetReplica(r) && r.GetStatus().GetReady() {
			ready++
		}
	}
	return ready, f.last.GetJob().GetServing().GetReplicas()
}

// countServingReplicas returns the number of replicas of any revision that accept requests.
func countServingReplicas(v *pb.JobView) (count int) {
	for _, r := range v.Replicas {
		if r.GetStatus().GetReady() && r.Status.RetireMs == 0 {
			count++
		}
	}
	return count
}

// evaluateOutcome sets done if the rollout is complete, or failure if the rollout cannot complete.
func (f *RolloutStatusFormatter) evaluateOutcome(v *pb.JobView) {
	job, status := v.GetJob(), v.GetJob().GetServing()
	ready, wanted := f.CountReadyReplicas()
	switch {
	case client.Finished(job.GetState()) || job.GetState() == pb.JobState_JOB_STATE_STOPPING:
		f.failure = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s was stopped before it was ready", job.GetId())
	case status.GetFailedRevision() == f.revision && f.revision > 0:
		f.failure = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the update of %s to revision %d failed: %s", job.GetId(), f.revision, cmp.Or(clibase.SanitizeLine(status.GetReason()), "the revision was rolled back")).
			Hint("the service returns to the previous revision, and has %d of %s ready; for details, run: llmos why -v %s",
				countServingReplicas(v), humanize.Plural(int(wanted), "replica"), job.GetId())
	case status.GetRevision() > f.revision:
		f.failure = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "revision %d of %s was replaced by revision %d before it was ready", f.revision, job.GetId(), status.GetRevision())
	case ready < max(wanted, 1) && f.keepsCrashing(job):
		f.crashing = true
		f.failure = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the replicas of %s exited %d times in a row; llmos keeps retrying", job.GetId(), status.Crashes.Rounds).
			Hint("to see the cause, run: llmos why %s", job.GetId())
	case status.GetRollout() != pb.RolloutState_ROLLOUT_STATE_DONE:
		f.sawRollout = true
		f.Done = wanted == 0 && f.blocked // the next request gets the new revision
	default:
		f.Done = ready >= wanted || f.sawRollout && ready > 0
	}
}

// Err returns the rollout's failure, or nil if the rollout has not failed.
func (f *RolloutStatusFormatter) Err() error {
	if f.failure == nil {
		return nil
	}
	return f.failure
}

// DelayedMessages returns the pending reasons that have persisted for PendingReasonDelay. On a
// terminal it returns nothing, because the status line shows a reason.
func (f *RolloutStatusFormatter) DelayedMessages(now time.Time) (messages []string) {
	if f.tty || f.last == nil {
		return nil
	}
	for _, r := range f.last.Replicas {
		if w, isPending := f.pendingByReplica[r.JobId]; isPending && w.reason != "" && now.Sub(w.at) >= clibase.PendingReasonDelay && f.reportedByReplica[r.JobId] != w.reason {
			f.reportedByReplica[r.JobId] = w.reason
			messages = append(messages, r.JobId+" is pending: "+w.reason)
		}
	}
	return messages
}

// StatusLine returns the terminal status line, at most width columns wide. It returns "" once the
// rollout has completed or failed.
func (f *RolloutStatusFormatter) StatusLine(now time.Time, width int) string {
	if f.Done || f.failure != nil {
		return ""
	}
	ready, wanted := f.CountReadyReplicas()
	spin := string(clibase.SpinnerFrames[int(now.Sub(f.startTime)/clibase.SpinnerInterval)%len(clibase.SpinnerFrames)])
	text := fmt.Sprintf("%s %s %s  %d of %s ready", spin, f.last.GetJob().GetId(), clibase.FormatDuration(now.Sub(f.startTime)), ready, humanize.Plural(int(wanted), "replica"))
	if f.last.GetJob().GetServing().GetRollout() == pb.RolloutState_ROLLOUT_STATE_CANARY {
		text += ", canary phase"
	}
	for _, r := range f.last.Replicas {
		if w, isPending := f.pendingByReplica[r.JobId]; isPending && w.reason != "" {
			text += "; " + r.JobId + " is pending: " + w.reason
			break
		}
	}
	return clibase.TruncateText(text, width)
}

// formatServiceUsage formats a service's URLs and an example request.
func formatServiceUsage(t clibase.Colorizer, spec *pb.JobSpec, s ServiceEndpoints) string {
	var b strings.Builder
	replicas := jobview.FormatReplicaRange(spec.GetService())
	if s.ReadyReplicas < s.DesiredReplicas {
		replicas = fmt.Sprintf("%d of %d replicas", s.ReadyReplicas, s.DesiredReplicas)
	}
	state := t.Colorize(clibase.ColorGreen, "is ready")
	if !s.ready {
		state = t.Colorize(clibase.ColorYellow, "is starting")
	}
	fmt.Fprintf(&b, "%s %s: revision %d, %s\n", t.Colorize(clibase.StyleBold, s.JobID), state, s.Revision, replicas)
	line := func(name, text string) { b.WriteString(formatUsageLine(t, name, text)) }
	if s.URL == "" {
		line("gateway", "none found; to start a gateway, run: llmos gateway")
		return strings.TrimSuffix(b.String(), "\n")
	}
	if !s.gateway.keyOptional {
		line("key", "export LLMOS_API_KEY=$(llmos key create --quiet --queue "+cmp.Or(spec.GetQueue(), clibase.DefaultQueueName)+")")
	}
	if step := s.gateway.caStep(); step != "" {
		line("CA", step)
	}
	if !isOpenAICompatible(spec.GetService()) {
		line("url", s.URL)
		line("try it", s.gateway.curl(s.URL))
		line("Python", s.gateway.pythonGet(s.URL))
		return strings.TrimSuffix(b.String(), "\n")
	}
	line("base URL", s.BaseURL)
	line("model", strings.Join(s.Models, ", "))
	line("try it", s.gateway.curl(s.BaseURL+"/chat/completions")+` -H "Content-Type: application/json" \`)
	fmt.Fprintf(&b, `             -d '{"model": %q, "messages": [{"role": "user", "content": "Hello!"}]}'`+"\n", s.Models[0])
	line("Python", s.gateway.pythonChat(s.Models[0]))
	return strings.TrimSuffix(b.String(), "\n")
}

// isOpenAICompatible reports whether a service is known to serve the OpenAI API.
func isOpenAICompatible(v *pb.ServiceSpec) bool {
	return inference.ByName(v.GetEngine()).OpenAICompatible || len(v.GetModels()) > 0
}
