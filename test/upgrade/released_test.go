package upgrade

import (
	"context"
	"os"
	"testing"

	"llmos/fsm"
	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
)

// release is a row of the release table.
type release = releases.Release

// baseEnv selects a release by its commit. make e2e-upgrade sets it from BASE.
const baseEnv = "LLMOS_TEST_BASE"

// baseRelease returns the release that baseEnv selects. The default is the latest release.
func baseRelease(t *testing.T) release {
	t.Helper()
	commit := os.Getenv(baseEnv)
	if commit == "" {
		return releases.Latest()
	}
	var commits []string
	for _, r := range releases.All() {
		if r.Commit == commit {
			return r
		}
		commits = append(commits, r.Commit)
	}
	t.Fatalf("%s is not a released commit; use one of %v", commit, commits)
	return release{}
}

// needsStateVersionRaise reports whether an upgrade from r raises the state version.
func needsStateVersionRaise(r release) bool { return r.StateVersion < fsm.StateVersion }

// buildRelease returns the directory that contains the release's binaries. The binaries are cached between runs.
func buildRelease(ctx context.Context, t *testing.T, r release) (binaryPath string) {
	t.Helper()
	bin, err := rig.ReleaseBinDir(ctx, r)
	if err != nil {
		t.Fatal(err)
	}
	return bin
}
