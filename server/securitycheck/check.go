// Package securitycheck checks a cluster against the security checklist for several teams.
//
// Gather collects Facts from the replicated state and the servers' status. Check applies the rules to
// those facts. A fact that is unknown, such as the settings of an unreachable server, is a gap.
// Scripts depend on the IDs of findings, so an ID never changes.
package securitycheck

import (
	"cmp"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/shellword"
)

const (
	gap  = pb.SecuritySeverity_SECURITY_SEVERITY_GAP
	note = pb.SecuritySeverity_SECURITY_SEVERITY_NOTE

	maxObjects           = 100 // listed in one finding
	maxPerObjectCommands = 10  // in one finding
)

// rule describes a finding and its fix.
type rule struct {
	id           string
	severity     pb.SecuritySeverity
	problem, fix string
}

// report collects findings.
type report struct{ findings []*pb.SecurityFinding }

// addForCluster adds a finding that concerns the whole cluster.
func (r *report) addForCluster(broken rule, commands ...string) *pb.SecurityFinding {
	f := &pb.SecurityFinding{Id: broken.id, Severity: broken.severity, Problem: broken.problem, Fix: broken.fix, Commands: commands}
	r.findings = append(r.findings, f)
	return f
}

// add adds one finding for all objects that break a rule. It does nothing if there are no objects.
func (r *report) add(broken rule, kind string, objects []string, commands ...string) {
	if len(objects) == 0 {
		return
	}
	f := r.addForCluster(broken, commands...)
	f.ObjectKind, f.ObjectCount, f.Objects = kind, int32(len(objects)), firstSorted(objects, maxObjects)
}

// Check returns the findings for a cluster. Gaps precede notes.
func Check(f Facts) *pb.SecurityReport {
	var r report
	r.checkAccess(f)
	r.checkQueues(f)
	r.checkNodes(f)
	r.checkServers(f)
	r.checkCredentials(f)
	r.checkData(f)
	slices.SortStableFunc(r.findings, func(a, b *pb.SecurityFinding) int { return cmp.Compare(b.Severity, a.Severity) })
	out := &pb.SecurityReport{Findings: r.findings}
	for _, finding := range r.findings {
		if finding.Severity == gap {
			out.Gaps++
		} else {
			out.Notes++
		}
	}
	return out
}

// namesWhere returns the names of the items that match.
func namesWhere[T any](items []T, name func(T) string, matches func(T) bool) (names []string) {
	for _, item := range items {
		if matches(item) {
			names = append(names, name(item))
		}
	}
	return names
}

func firstSorted(names []string, limit int) []string {
	return slices.Sorted(slices.Values(names))[:min(len(names), limit)]
}

// commandForAll returns one command that names the listed objects in place of the {} in template.
func commandForAll(template string, objects []string) string {
	var words []string
	for _, name := range firstSorted(objects, maxObjects) {
		words = append(words, shellWord(name))
	}
	return strings.Replace(template, "{}", strings.Join(words, " "), 1)
}

// commandForEach returns one command for each of the first objects.
func commandForEach(template string, objects []string) (commands []string) {
	for _, name := range firstSorted(objects, maxPerObjectCommands) {
		commands = append(commands, commandForAll(template, []string{name}))
	}
	return commands
}

// shellWord quotes text so that a POSIX shell reads it as one literal word.
func shellWord(text string) string {
	const safe = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789@_+.,:/-"
	if text != "" && strings.Trim(text, safe) == "" {
		return text
	}
	return shellword.SingleQuote(text)
}
