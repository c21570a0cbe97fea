package raftstore

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// reviewedRaftVersion is the version of hashicorp/raft that ahead.go was last reviewed against.
const reviewedRaftVersion = "v1.7.3"

const raftReviewSteps = `On the leader, Logs.StoreLogs returns before the write is durable (see ahead.go). That is safe
only because of library internals. Check in the new version that:

 1. Raft's main goroutine calls StoreLogs (dispatchLogs), and no other goroutine changes the leader
    state or the set of voters. mayRunAhead reads both.
 2. With several voters, the leader's own match index cannot commit an entry (commitment.go).
 3. A follower's match index advances only after a response to AppendEntries, to a pipelined
    AppendEntries or to InstallSnapshot (replication.go). The transport delays the first two until
    Logs.Stored returns, and a snapshot contains only committed entries.
 4. An AppendEntries response advances the match index no further than the last entry of its
    request. The transport waits only for that entry, and does not wait if there is none.
 5. Followers call StoreLogs only outside the leader state, and configuration changes do not use
    the type LogCommand. Both kinds of write must stay synchronous.
 6. The library has no new LogStore or Transport method or optional interface that bypasses these waits.

Then run the Raft transport's tests and make chaos, and update reviewedRaftVersion.`

func TestRaftLibraryVersionMatchesReviewedVersion(t *testing.T) {
	// Read go.mod so that a change to it invalidates the test cache. go test tracks the files that
	// a test opens, but not the files that go list opens.
	if _, err := os.ReadFile("../../go.mod"); err != nil {
		t.Fatal(err)
	}
	// A replace directive also changes the output of go list.
	cmd := exec.Command("go", "list", "-m", "github.com/hashicorp/raft")
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list failed: %v: %s", err, stderr.String())
	}
	if got, want := strings.TrimSpace(string(out)), "github.com/hashicorp/raft "+reviewedRaftVersion; got != want {
		t.Fatalf("go.mod selects %s, but ahead.go was reviewed against %s.\n\n%s", got, reviewedRaftVersion, raftReviewSteps)
	}
}
