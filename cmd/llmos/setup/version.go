package setup

import (
	"slices"
	"strconv"
	"strings"
)

// This file checks the version of the new binary against the cluster.

// releaseNumbers returns the numbers that order a version from deploy/packages/version, such as
// 1.2.0 or 1.2.0+15.g4e47a29. It returns nil for other text, such as a commit hash. The
// count of commits is omitted if the build did not know that count.
func releaseNumbers(version string) []int {
	release, build, _ := strings.Cut(strings.TrimPrefix(version, "v"), "+")
	var numbers []int
	for part := range strings.SplitSeq(release, ".") {
		n, err := strconv.Atoi(part)
		if err != nil {
			return nil
		}
		numbers = append(numbers, n)
	}
	if len(numbers) != 3 {
		return nil
	}
	count, _, _ := strings.Cut(build, ".")
	if commits, err := strconv.Atoi(count); err == nil && commits > 0 {
		numbers = append(numbers, commits)
	}
	return numbers
}

// isOlder reports whether version a is known to precede version b.
func isOlder(a, b string) bool {
	x, y := releaseNumbers(a), releaseNumbers(b)
	known := min(len(x), len(y))
	return slices.Compare(x[:known], y[:known]) < 0
}

// checkVersion returns an error if the plan must not install the given version on h.
func (p *Plan) checkVersion(h *Host, version string, allowDowngrade bool) error {
	var current []string
	if h.server.installed() || h.agent.installed() {
		current = append(current, h.binaryVersion)
	}
	for _, s := range p.status.GetServers() {
		current = append(current, s.Version)
	}
	for _, v := range current {
		if isOlder(version, v) && !allowDowngrade {
			return conflictf("the binary has version %s, which is older than version %s in the cluster", version, v).
				Hint("set --binary to version %s or later; to roll back, add --allow-downgrade", v)
		}
	}
	if !slices.ContainsFunc(p.Steps, func(s Step) bool { return s.Host == h && s.kind == agent }) {
		return nil
	}
	for _, s := range p.status.GetServers() {
		if p.hostOfServer(s.Id) == nil && s.Version != "" && s.Version != version && !isOlder(version, s.Version) {
			return conflictf("the agent would run version %s, but the server at %s runs version %s and is not listed", version, s.Addr, s.Version).
				Hint("list all server hosts, so that they are upgraded before the agents, or set --binary to version %s", s.Version)
		}
	}
	return nil
}
