package upgrade

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/wait"
)

// checkReplayedStateHashesMatch replays every server's Raft log with the current and the released state machine,
// and compares the state hashes. The released state machine replays only the entries that it
// supports.
func (r *rollingUpgrade) checkReplayedStateHashesMatch(oldReplay string) {
	r.t.Helper()
	for _, s := range r.c.Servers {
		s.Stop(wait.Timeout)
	}
	newReplay := filepath.Join(r.t.TempDir(), "replay")
	if out, err := exec.Command("go", "build", "-o", newReplay, "./replay").CombinedOutput(); err != nil {
		r.t.Fatalf("cannot build the replay program: %v: %s", err, out)
	}
	var all []string
	var entries []int // the number of entries in each server's log
	for _, s := range r.c.Servers {
		log := filepath.Join(s.DataDir, "raft", "raft.db")
		hashes := replayLog(r.t, newReplay, log)
		entries = append(entries, len(hashes))
		common := min(len(all), len(hashes))
		if i := firstDifference(all[:common], hashes[:common]); i >= 0 {
			r.t.Errorf("the log of %s replays to the state hash %s, want %s as on the other servers", s.Name, hashes[i], all[i])
		}
		if len(hashes) > len(all) {
			all = hashes
		}
	}
	old := replayLog(r.t, oldReplay, filepath.Join(r.c.Servers[0].DataDir, "raft", "raft.db"))
	// The released state machine stops at the log entry that raises the state version. If the
	// upgrade does not raise the version, the released state machine must apply the whole log.
	stoppedEarly := len(old) < entries[0]
	if i := firstDifference(old, all); i >= 0 || len(old) < 100 || len(old) > entries[0] || stoppedEarly != needsStateVersionRaise(r.base) {
		r.t.Errorf("the released state machine replayed %d of %d entries with the first different hash at %d, want equal hashes up to the version raise", len(old), entries[0], i)
	}
	r.t.Logf("%d states, equal at every index on all servers; the first %d also by the released program", len(all), len(old))
}

// replayLog runs a replay program on a Raft log, and returns one line of output per log index.
func replayLog(t *testing.T, program, log string) (outputLines []string) {
	t.Helper()
	cmd := exec.Command(program, log)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s failed: %v: %s", program, err, stderr.String())
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n")
}

// firstDifference returns the first index at which two lists differ, or -1 if one is a prefix of
// the other.
func firstDifference(a, b []string) (index int) {
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return i
		}
	}
	return -1
}

// hashDir returns a hash of the names and contents of the files in dir, except for the file named
// except.
func hashDir(t *testing.T, dir, except string) string {
	t.Helper()
	sum := sha256.New()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || d.Name() == except {
			return err
		}
		b, err := os.ReadFile(path)
		fmt.Fprintf(sum, "%s %d\n%s", path, len(b), b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("%x", sum.Sum(nil))
}
