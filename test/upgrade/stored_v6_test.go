package upgrade

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"llmos/fsm"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/wait"
)

const (
	secretValue     = "stored-secret-value"
	backupFile      = "cluster.backup"
	recoveryKeyFile = "recovery.key"
)

// heldArray uses job fields that state version 6 added. It succeeds only if its tasks receive the
// secret.
const heldArray = `name: indexed
array: "1,4-5"
after: [{job: saves, on: any}]
shared: true
may: [submit]
hung_after: 10m
secrets: {TOKEN: hf-token}
command: [sh, -c, 'grep -qx ` + secretValue + ` $LLMOS_SECRETS/TOKEN && mkdir out && echo $LLMOS_ARRAY_INDEX > out/index']
outputs: [{path: out, artifact: found, copies: each}]
`

// addVersion6Objects adds the objects and files that came with state version 6. It returns the names of
// the files that it wrote to c.Dir.
func addVersion6Objects(ctx context.Context, t *testing.T, c *fixture.Cluster) (fileNames []string) {
	t.Helper()
	setSecret := c.Command(ctx, "secret", "set", "default/hf-token")
	setSecret.Stdin = strings.NewReader(secretValue)
	if out, err := setSecret.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	jobFile := filepath.Join(t.TempDir(), "indexed.yaml")
	if err := os.WriteFile(jobFile, []byte(heldArray), 0o644); err != nil {
		t.Fatal(err)
	}
	c.MustRun("run", jobFile)
	c.MustRun("update", "indexed", "--hold")
	c.MustRun("run", "--wait", "--name", "finished", "--", "true")
	// The state keeps 10,000 finished array jobs. When a newer array finishes, the large one moves
	// to the archive.
	for _, array := range [][2]string{{"archived", "10000"}, {"newer", "2"}} {
		c.MustRun("run", "--name", array[0], "--array", array[1], "--after", "saves:any", "--", "true")
		c.MustRun("stop", array[0])
	}
	c.MustRun("user", "add", "ann", "--role", "member", "--queue", "default")
	c.MustRun("give", "nightly", "ann")
	c.MustRun("keys", "rotate", "gossip")
	// An earlier snapshot can contain the large array. Deleting it keeps the test data small.
	for _, file := range waitForSnapshot(ctx, t, c, "archived") {
		if err := os.RemoveAll(filepath.Dir(file)); err != nil {
			t.Fatal(err)
		}
	}
	c.MustRun("backup", filepath.Join(c.Dir, backupFile))
	if err := os.WriteFile(filepath.Join(c.Dir, recoveryKeyFile), []byte(c.MustRun("backup", "key")), 0o600); err != nil {
		t.Fatal(err)
	}
	// This entry is in the Raft log but not in the snapshot.
	c.MustRun("user", "add", "bob", "--role", "operator", "--queue", "vision")
	return []string{backupFile, recoveryKeyFile}
}

// waitForSnapshot waits for a Raft snapshot that contains every write so far and no longer contains
// archivedJob. It returns the paths of the state files of all other snapshots.
func waitForSnapshot(ctx context.Context, t *testing.T, c *fixture.Cluster, archivedJob string) (others []string) {
	t.Helper()
	status, err := c.Status(ctx)
	if err != nil {
		t.Fatal(err)
	}
	wait.NoError(t, func() error {
		// The name of an incomplete snapshot's directory ends in .tmp.
		files, err := filepath.Glob(filepath.Join(c.Servers[0].DataDir, "raft", "snapshots", "*[0-9]", "state.bin"))
		if err != nil {
			t.Fatal(err)
		}
		for i, file := range files {
			data, err := os.ReadFile(file)
			if errors.Is(err, fs.ErrNotExist) {
				continue // Raft has deleted an old snapshot
			} else if err != nil {
				t.Fatal(err)
			}
			s, err := fsm.ReadSnapshot(bytes.NewReader(data))
			if err != nil {
				t.Fatal(err)
			}
			if s.Index() >= status.StateIndex && s.FindJob(archivedJob) == nil {
				others = slices.Delete(files, i, i+1)
				return nil
			}
		}
		return fmt.Errorf("the server has no snapshot after index %d without job %s, want one", status.StateIndex, archivedJob)
	})
	return others
}

// checkVersion6ObjectsAreIntact checks the objects and files of addVersion6Objects.
func checkVersion6ObjectsAreIntact(ctx context.Context, t *testing.T, c *fixture.Cluster) {
	t.Helper()
	expect := func(command, pattern string) {
		t.Helper()
		if out := c.MustRun(strings.Fields(command)...); !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("llmos %s does not match %s:\n%s", command, pattern, out)
		}
	}
	expect("user ls", `ann .*member`)
	expect("user ls", `bob .*operator`)
	expect("secret ls", `hf-token`)
	expect("why -v nightly", `\bann\b`)
	expect("why indexed", `held`)
	expect("history export", `finished-1`)
	expect("why archived", `archived-1 .*(cancelled|stopped)`)
	expect("audit --method GiveJob", `nightly`)

	c.MustRun("update", "indexed", "--release")
	c.MustRun("wait", "indexed")
	for _, artifact := range []string{"found-1", "found-4", "found-5"} {
		c.WaitForStdout(artifact, "data", "ls")
	}

	key, err := os.ReadFile(filepath.Join(c.Dir, recoveryKeyFile))
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(string(key)))
	c.Servers[0].Kill()
	// The restore writes new client credentials, as it does on a new host.
	if err := os.RemoveAll(c.ClientDir()); err != nil {
		t.Fatal(err)
	}
	if _, _, err := c.Restore(ctx, filepath.Join(c.Dir, backupFile)); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitLeader(ctx); err != nil {
		t.Fatal(err)
	}
	expect("user ls", `ann .*member`)
	expect("secret ls", `hf-token`)
	expect("why archived", `archived-1 .*(cancelled|stopped)`)
	// Use the API to check that the job is still on hold (paused by a user). The command llmos why
	// would report only the job's unfinished dependency.
	client, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if view, err := client.GetJob(ctx, &pb.GetJobRequest{JobId: "indexed-1_4"}); err != nil || !view.GetJob().GetHeld() {
		t.Errorf("GetJob() of the restored job returned %v, %v; want a held job", view.GetJob(), err)
	}
}
