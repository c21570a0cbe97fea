package runcmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/client"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const (
	maxShownMetrics = 4 // metrics shown after the bar
)

// jobStatusFormatter is the statusFormatter for a job. It turns successive job views into messages
// and a status line. Its methods do not print or read the clock.
type jobStatusFormatter struct {
	tty                bool
	colors             clibase.Colorizer
	last               *pb.JobView
	startTime          time.Time // when the first view arrived
	pendingReason      string    // empty unless the job is pending
	pendingSince       time.Time // when pendingReason last changed
	reportedReason     string    // last pending reason printed
	reportedAt         time.Time
	lastProgress       *pb.Progress
	epoch              uint64           // last attempt whose start was printed
	warningsByRank     map[int32]string // last agent warning printed for each rank
	cause              string           // last recorded cause of an attempt's end
	lastProgressLineAt time.Time
	stepRate           stepRateTracker
}

// stepRateTracker measures the step rate of one attempt, from the first observed step to the
// latest.
type stepRateTracker struct {
	epoch               uint64
	firstStep, lastStep int64
	firstAt, lastAt     time.Time
}

// Observe records a new view of the job and returns one message for each notable change.
func (f *jobStatusFormatter) Observe(v *pb.JobView, now time.Time) []string {
	if f.last == nil {
		f.startTime = now
	}
	f.last = v
	job := v.GetJob()
	var messages []string
	addMessage := func(format string, args ...any) {
		messages = append(messages, job.GetId()+" "+fmt.Sprintf(format, args...))
	}

	if att := v.Attempt; att.GetCause() != "" && att.Cause != f.cause && !job.StopRequested {
		f.cause = att.Cause
		if !client.Finished(job.State) {
			addMessage("attempt %d ended: %s", compat.AttemptNumber(job, att.Epoch),
				clibase.SanitizeLine(appendGangStoppedNote(att.Cause, v)))
		}
	}
	f.trackPendingReason(v, now)
	messages = append(messages, f.DelayedMessages(now)...)
	switch {
	case job.GetState() == pb.JobState_JOB_STATE_RUNNING && job.Epoch > f.epoch:
		if running, all := jobview.CountJobTasks(v); running > 0 {
			f.epoch, f.reportedReason = job.Epoch, ""
			again := ""
			if n := compat.AttemptCount(job); n > 1 {
				again = fmt.Sprintf(" again (attempt %d)", n)
			}
			addMessage("is running%s: %s", again, humanize.Plural(all, "task"))
		}
	}
	for _, p := range v.Progress {
		if reported := p.GetWarning() != ""; reported != (f.warningsByRank[p.Rank] != "") {
			if f.warningsByRank == nil {
				f.warningsByRank = map[int32]string{}
			}
			if f.warningsByRank[p.Rank] = p.Warning; reported {
				addMessage("rank %d %s", p.Rank, clibase.SanitizeLine(p.Warning))
			}
		}
	}
	p := jobview.LowestRankProgress(v)
	if p != nil {
		f.lastProgress = p
	}
	if p != nil && !f.tty && now.Sub(f.lastProgressLineAt) >= clibase.PlainProgressInterval && !client.Finished(job.State) {
		f.lastProgressLineAt = now
		addMessage("%s", strings.Join(f.progressFields(p, now), ", "))
	}
	return messages
}

// trackPendingReason records the job's pending reason and when the reason last changed.
func (f *jobStatusFormatter) trackPendingReason(v *pb.JobView, now time.Time) {
	reason := clibase.SanitizeLine(v.WaitingReason)
	if reason != f.pendingReason {
		f.pendingReason, f.pendingSince = reason, now
	}
}

// DelayedMessages returns the pending reason once the reason has persisted for PendingReasonDelay.
// On a terminal it returns nothing, because the status line shows the reason.
func (f *jobStatusFormatter) DelayedMessages(now time.Time) []string {
	if f.tty || f.pendingReason == "" || f.pendingReason == f.reportedReason || now.Sub(f.pendingSince) < clibase.PendingReasonDelay || clibase.MaskDigits(f.pendingReason) == clibase.MaskDigits(f.reportedReason) && now.Sub(f.reportedAt) < clibase.PlainProgressInterval {
		return nil
	}
	f.reportedReason, f.reportedAt = f.pendingReason, now
	return []string{f.last.GetJob().GetId() + " is " + jobview.JobStateName(f.last.GetJob()) + ": " + f.pendingReason}
}

// progressFields returns the fields of a progress line, such as "step 120/400", "eta 1m40s" and
// "loss 1.83".
func (f *jobStatusFormatter) progressFields(p *pb.Progress, now time.Time) []string {
	step := fmt.Sprintf("step %d", p.Step)
	if p.Steps > 0 {
		step += fmt.Sprintf("/%d", p.Steps)
	}
	parts := []string{step}
	if eta := f.estimateTimeLeft(p, now); eta > 0 {
		parts = append(parts, "eta "+clibase.FormatDuration(eta))
	}
	return append(parts, formatProgressMetrics(p)...)
}

// formatProgressMetrics formats up to maxShownMetrics metrics, starting with loss and tokens_per_s.
func formatProgressMetrics(p *pb.Progress) []string {
	names := slices.Sorted(maps.Keys(p.Values))
	slices.SortStableFunc(names, func(a, b string) int { return metricSortOrder(a) - metricSortOrder(b) })
	var out []string
	for _, m := range p.Metrics.GetMetrics() {
		if m.NonFinite != "" && len(out) < maxShownMetrics {
			out = append(out, clibase.SanitizeLine(m.Name)+" "+m.NonFinite)
		}
	}
	for _, name := range names[:min(len(names), maxShownMetrics-len(out))] {
		if what, perSecond := strings.CutSuffix(name, "_per_s"); perSecond {
			out = append(out, clibase.FormatMetricValue(p.Values[name])+" "+what+"/s")
		} else {
			out = append(out, name+" "+clibase.FormatMetricValue(p.Values[name]))
		}
	}
	return out
}

func metricSortOrder(name string) int {
	switch name {
	case "loss":
		return 0
	case "tokens_per_s":
		return 1
	}
	return 2
}

// estimateTimeLeft extrapolates the time until the last step. It returns 0 if there is no estimate.
func (f *jobStatusFormatter) estimateTimeLeft(p *pb.Progress, now time.Time) time.Duration {
	r := &f.stepRate
	if epoch := f.last.GetJob().GetEpoch(); r.firstAt.IsZero() || r.epoch != epoch || p.Step < r.lastStep {
		*r = stepRateTracker{epoch: epoch, firstStep: p.Step, lastStep: p.Step, firstAt: now, lastAt: now}
	}
	if p.Step > r.lastStep {
		r.lastStep, r.lastAt = p.Step, now
	}
	done, left := r.lastStep-r.firstStep, p.Steps-p.Step
	if done <= 0 || left <= 0 {
		return 0
	}
	each := float64(r.lastAt.Sub(r.firstAt)) / float64(done)
	return max(time.Duration(each*float64(left))-now.Sub(r.lastAt), time.Second)
}

// StatusLine returns the terminal status line, at most width columns wide. It returns "" once the
// job has finished.
func (f *jobStatusFormatter) StatusLine(now time.Time, width int) string {
	v := f.last
	job := v.GetJob()
	if job == nil || client.Finished(job.State) {
		return ""
	}
	spin := string(clibase.SpinnerFrames[int(now.Sub(f.startTime)/clibase.SpinnerInterval)%len(clibase.SpinnerFrames)])
	running, all := jobview.CountJobTasks(v)
	waited := clibase.FormatDuration(now.Sub(f.startTime))
	p := jobview.LowestRankProgress(v)
	switch {
	case job.GetSpec().GetArray() != nil:
		text := fmt.Sprintf("%s array jobs finished", jobview.FormatArrayProgress(job))
		if job.CopiesFailed > 0 {
			text += fmt.Sprintf(", %d failed", job.CopiesFailed)
		}
		return clibase.TruncateText(fmt.Sprintf("%s %s %s %s", spin, job.Id, waited, text), width)
	case job.State == pb.JobState_JOB_STATE_PENDING, v.WaitingReason != "":
		text := "waiting to be scheduled"
		if v.WaitingReason != "" {
			text = jobview.JobStateName(job) + ": " + clibase.SanitizeLine(v.WaitingReason)
		}
		return clibase.TruncateText(fmt.Sprintf("%s %s %s %s", spin, job.Id, waited, text), width)
	case job.State == pb.JobState_JOB_STATE_STOPPING:
		return clibase.TruncateText(fmt.Sprintf("%s %s %s stopping, %d of %d tasks still running", spin, job.Id, waited, running, all),
			width)
	case p == nil:
		return clibase.TruncateText(fmt.Sprintf("%s %s %s %d of %d tasks running", spin, job.Id, waited, running, all), width)
	case p.Steps <= 0:
		return clibase.TruncateText(spin+" "+job.Id+"  "+strings.Join(f.progressFields(p, now), "  "), width)
	}
	done := int(clibase.ProgressBarWidth * min(max(p.Step, 0), p.Steps) / p.Steps)
	head := fmt.Sprintf("%s %3d%%  ", job.Id, 100*min(max(p.Step, 0), p.Steps)/p.Steps)
	tail := clibase.TruncateText("  "+strings.Join(f.progressFields(p, now), "  "),
		max(width-utf8.RuneCountInString(head)-clibase.ProgressBarWidth, 1))
	return head + f.colors.Colorize(clibase.ColorGreen, strings.Repeat("━", done)) + f.colors.Colorize(clibase.StyleFaint, strings.Repeat("─", clibase.ProgressBarWidth-done)) + tail
}

// summaryLine returns the final line, which describes how the job ended.
func (f *jobStatusFormatter) summaryLine() string {
	job := f.last.GetJob()
	state := jobview.JobStateName(job)
	text := fmt.Sprintf("%s %s", job.GetId(), f.colors.Colorize(clibase.StateColor(state), state))
	took := clibase.FormatDuration(jobview.JobDuration(job))
	switch job.GetState() {
	case pb.JobState_JOB_STATE_SUCCEEDED:
		text += " in " + took
		if p := f.lastProgress; p != nil {
			text += ", " + strings.Join(append([]string{jobview.FormatStep(p)}, formatProgressMetrics(p)...), ", ")
		}
		text += jobview.FormatUnsavedOutputs(job)
	case pb.JobState_JOB_STATE_FAILED:
		text += " after " + took + ": " + clibase.SanitizeLine(appendGangStoppedNote(cmp.Or(job.Reason, f.cause, "a task failed"), f.last))
	default:
		if reason := clibase.SanitizeLine(job.GetReason()); reason != "" {
			text += ": " + reason
		}
	}
	if n := compat.AttemptCount(job); n > 1 {
		text += fmt.Sprintf(" (%d attempts)", n)
	}
	if job.GetInputWarning() != "" {
		text += "; warning: " + clibase.SanitizeLine(job.InputWarning)
	}
	return text + jobview.FormatFilesNotice(job)
}

// appendGangStoppedNote adds a note to cause if one rank of a job with several tasks failed by
// itself.
func appendGangStoppedNote(cause string, v *pb.JobView) string {
	_, tasks := jobview.CountJobTasks(v)
	if tasks < 2 || v.GetJob().GetStopRequested() || !compat.IsTaskFailure(compat.AttemptEndKind(v.GetAttempt())) {
		return cause
	}
	return cause + "; the other ranks were stopped"
}
