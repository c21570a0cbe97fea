package jobreport

import (
	"cmp"
	"slices"
	"strings"

	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

// This file groups failed jobs by the error at the end of their logs.

const (
	// FailureLogLines is the number of lines of a failed job's log that an explanation shows.
	FailureLogLines = 12

	maxLogLineBytes  = 1024
	maxFailureGroups = 10
)

var (
	// exceptionPattern matches the last line of a Python traceback, with or without a rank prefix.
	exceptionPattern = lazyregexp.New(`^(\[rank\d+\]: )?[A-Za-z_][\w.]*(Error|Exception|Exit|Interrupt)\b(: |$)`)
	errorWordPattern = lazyregexp.New(`(?i)\b(error|fatal|panic|killed|segmentation fault|not found|no such file|denied|failed)\b`)
	// launcherPattern matches the summary that torchrun prints after the error of its child.
	launcherPattern = lazyregexp.New(`ChildFailedError|torch\.distributed\.elastic|torch/distributed/elastic|error_file:|FAILED$`)
	numberPattern   = lazyregexp.New(`0x[0-9a-fA-F]+|\d+(\.\d+)?(e-?\d+)?`)
	// connectPattern matches the messages of PyTorch, Gloo and NCCL for a peer that never answered.
	connectPattern = lazyregexp.New(`(?i)socket has timed out|no route to host|connect(ion)? timed out|timed out after \d+ seconds waiting for clients`)
	// missingSDKPattern matches Python's error for a failed import of the SDK.
	missingSDKPattern = lazyregexp.New(`No module named '?llmos('|\s*$)`)
)

// Failure is a failed job with the end of the log of the rank that caused the failure.
type Failure struct {
	Job  *pb.Job
	Rank int32
	Log  []string // nil if the log was not read
}

// FindErrorLine returns the line of a log that most likely names the error: the last exception, or
// else the last line that mentions an error, or else the last line.
func FindErrorLine(log []string) string {
	for _, matches := range []func(string) bool{exceptionPattern().MatchString, errorWordPattern().MatchString} {
		for _, line := range slices.Backward(log) {
			if matches(line) && !launcherPattern().MatchString(line) {
				return strings.TrimSpace(line)
			}
		}
	}
	for _, line := range slices.Backward(log) {
		if line = strings.TrimSpace(line); line != "" {
			return line
		}
	}
	return ""
}

// GroupFailures returns the most frequent causes. Two jobs have the same cause if they ended in the
// same way and their error lines differ only in numbers.
func GroupFailures(failures []Failure, isArray bool) []*pb.FailureGroup {
	type cause struct {
		kind     pb.EndKind
		exitCode int32
		line     string
		wasRead  bool
	}
	var groups []*pb.FailureGroup
	byCause := map[cause]*pb.FailureGroup{}
	members := map[*pb.FailureGroup][]int32{}
	for _, f := range failures {
		line := truncateLine(FindErrorLine(f.Log))
		key := cause{f.Job.EndReason.GetKind(), f.Job.ExitCode, numberPattern().ReplaceAllString(line, "0"), f.Log != nil}
		if key.kind == pb.EndKind_END_KIND_DIVERGED || key.kind == pb.EndKind_END_KIND_TIME_LIMIT || key.kind == pb.EndKind_END_KIND_GPUS_IDLE {
			key.line, line = "", "" // llmos stopped the job, so the log names no cause
		}
		g := byCause[key]
		if g == nil {
			g = &pb.FailureGroup{JobId: f.Job.Id, Rank: f.Rank, Reason: f.Job.Reason, ErrorLine: line}
			for _, text := range f.Log[max(len(f.Log)-FailureLogLines, 0):] {
				g.Log = append(g.Log, truncateLine(text))
			}
			byCause[key] = g
			groups = append(groups, g)
		}
		g.Count++
		members[g] = append(members[g], f.Job.ArrayIndex)
	}
	slices.SortStableFunc(groups, func(a, b *pb.FailureGroup) int { return cmp.Compare(b.Count, a.Count) })
	groups = groups[:min(len(groups), maxFailureGroups)]
	for _, g := range groups {
		if isArray {
			g.Indices = indices.From(members[g]).String()
		}
	}
	return groups
}

func truncateLine(line string) string {
	return strings.ToValidUTF8(line[:min(len(line), maxLogLineBytes)], "\uFFFD")
}

// MissingSDKWarnings returns the cause and the fix if a log states that Python did not find the SDK.
func MissingSDKWarnings(failures []Failure) []string {
	lacksSDK := func(f Failure) bool { return slices.ContainsFunc(f.Log, missingSDKPattern().MatchString) }
	if !slices.ContainsFunc(failures, lacksSDK) {
		return nil
	}
	return []string{"Python did not find the llmos SDK, which a task gets through PYTHONPATH; " +
		"if a script sets that variable, keep the old value, as in: export PYTHONPATH=src:$PYTHONPATH; " +
		"with python -I, -E or -S, or with your own sitecustomize.py, install the SDK in the job's environment"}
}

// ShowsUnreachablePeer reports whether a log states that a rank could not connect to another rank.
func ShowsUnreachablePeer(log []string) bool {
	return slices.ContainsFunc(log, connectPattern().MatchString)
}
