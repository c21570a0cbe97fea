package upgrade

import (
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"llmos/fsm"
	"llmos/server/keyring"
	"llmos/test/harness/fixture"
	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/transport"
)

const (
	// storeEnv is the environment variable that names the archive that
	// TestGenerateDataDirFixtureForRelease writes.
	storeEnv = "LLMOS_TEST_STORE"
)

// saveAndSleepScript is a task script that saves one checkpoint and then runs until it is stopped.
const saveAndSleepScript = `mkdir $LLMOS_CHECKPOINT_DIR/.new && echo weights > $LLMOS_CHECKPOINT_DIR/.new/model && mv $LLMOS_CHECKPOINT_DIR/.new $LLMOS_CHECKPOINT_DIR/step-7; exec sleep 100000`

// writeJobFile writes a job file for a shell script, with a short lost_after. From state version 6
// on, the server treats an unpacked agent directory as a copy, and admits that agent only after the
// node's tasks are lost.
func writeJobFile(t *testing.T, script, fields string) (filePath string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "job.yaml")
	if err := os.WriteFile(file, fmt.Appendf(nil, "command: [sh, -c, %q]\nworkdir: /\nlost_after: 5s\n%s\n", script, fields), 0o644); err != nil {
		t.Fatal(err)
	}
	return file
}

// TestGenerateDataDirFixtureForRelease runs a cluster of a release, creates one object of each
// kind, and archives the data directories. To write an archive in testdata, run this in
// test/upgrade, with a commit from test/harness/releases/releases.txt:
//
//	LLMOS_TEST_BASE=COMMIT LLMOS_TEST_STORE=testdata/COMMIT.tar.gz go test -run 'TestGenerateDataDirFixtureForRelease$'
func TestGenerateDataDirFixtureForRelease(t *testing.T) {
	file := os.Getenv(storeEnv)
	if file == "" {
		t.Skip("set LLMOS_TEST_STORE to regenerate an archive in testdata")
	}
	file, err := filepath.Abs(file)
	if err != nil {
		t.Fatal(err)
	}
	base := baseRelease(t)
	bin := buildRelease(t.Context(), t, base)
	serverArgs := []string{"--snapshot-threshold", "1"}
	if base.StateVersion >= 8 {
		serverArgs = append(serverArgs, "--pool-commands", writePoolCommands(t))
	}
	c := fixture.Start(t, rig.Config{Bin: bin, Servers: 1, Agents: 1, Devices: "2xH100-80GB", Timing: "fast",
		NoSharedDir: true, CopyBinaries: true, ExtraServerArgs: serverArgs})
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir("/") // jobs inherit this directory, so it must exist on every machine
	model := filepath.Join(t.TempDir(), "model")
	if err := errors.Join(os.Mkdir(model, 0o755), os.WriteFile(filepath.Join(model, "weights"), []byte("0123456789"), 0o644)); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"queue", "apply", filepath.Join(root, "deploy", "jobs", "queues.yaml")},
		{"config", "set", "scheduler.backfill=conservative"},
		{"key", "create", "--name", "web", "--quiet"},
		{"reserve", "cooling", "--start", "2031-11-28T06:00", "--for", "1h", "--nodes", "1"},
		{"data", "push", model, "tiny:v1"},
		{"run", "--name", "nightly", "--cron", "0 3 * * *", "--", "echo", "night"},
		{"run", writeJobFile(t, saveAndSleepScript, "name: saves\nresources: {gpus: 1}\nretries: 3\ncheckpoint: {every: 1h}")},
		{"run", "--name", "waits", "--gpus", "2", "--", "true"},
		{"run", "--name", "sweep", "--array", "3", "--after", "saves:any", "--", "true"},
		{"serve", "--no-wait", writeJobFile(t, "exec python3 -m http.server $LLMOS_PORT_HTTP", "name: chat\nresources: {gpus: 0}\nservice: {replicas: 2}")},
	} {
		c.MustRun(args...)
	}
	c.WaitForStdout("2/2", "ps")
	c.WaitForStdout("7", "checkpoints", "saves")
	contents := []string{"server1", "agent1", "client"}
	// addVersion6Objects takes the snapshot and the backup, so the newer objects must exist first.
	if base.StateVersion >= 10 {
		addVersion10Objects(t, c)
	}
	if base.StateVersion >= 9 {
		addVersion9Objects(t, c)
	}
	if base.StateVersion >= 8 {
		addVersion8Objects(t, c)
	}
	if base.StateVersion >= 7 {
		contents = append(contents, addVersion7Checkpoints(t, c)...)
	}
	if base.StateVersion >= 6 {
		contents = append(contents, addVersion6Objects(c.Ctx, t, c)...)
	}
	if base.StateVersion >= 10 {
		addVolumeInUse(t, c) // after the snapshot, so that a later release replays these commands
	}
	for _, a := range c.Agents {
		a.KillHost()
	}
	c.Servers[0].Stop(wait.Timeout)
	// The agent's copy of the shim binary is large, and the agent writes it again when it starts.
	pack := exec.Command("tar", append([]string{"-czf", file, "-C", c.Dir, "--exclude=lock", "--exclude=llmos-shim-*"}, contents...)...)
	if out, err := pack.CombinedOutput(); err != nil {
		t.Fatalf("tar failed: %v: %s", err, out)
	}
}

// reissueCertificates reissues the certificates of the given members, because the stored ones expire.
func reissueCertificates(t *testing.T, dir string, members ...string) {
	t.Helper()
	pemKey, err := os.ReadFile(filepath.Join(dir, "server1", "ca.key"))
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(pemKey)
	for _, member := range members {
		tlsDir := filepath.Join(dir, member, "tls")
		creds, err := transport.LoadCredentials(tlsDir)
		if err != nil {
			t.Fatal(err)
		}
		authority, err := keyring.ParseCA(block.Bytes, creds.CA().Raw)
		if err != nil {
			t.Fatal(err)
		}
		request, err := creds.CSR()
		if err != nil {
			t.Fatal(err)
		}
		certificate, err := authority.IssueCertificate(request, creds.Identity(), []string{"127.0.0.1"}, 24*time.Hour, time.Now())
		if err := errors.Join(err, creds.ReplaceCertificates(certificate), creds.Save(tlsDir)); err != nil {
			t.Fatal(err)
		}
	}
}

// TestDataDirsOfOldReleasesLoadCompletely starts a cluster on the stored data directories of each
// release. Every object must be present, and the jobs must continue.
func TestDataDirsOfOldReleasesLoadCompletely(t *testing.T) {
	for _, r := range releases.All() {
		t.Run(r.Commit, func(t *testing.T) {
			if testing.Short() && r.Commit != releases.Latest().Commit {
				t.Skip("make test-all also tests the earlier releases")
			}
			checkClusterFromFixtureIsIntact(t, r)
		})
	}
}

// unpackFixture extracts a release's archive into a new directory, and returns that directory. If
// members is not empty, unpackFixture extracts only those members.
func unpackFixture(t *testing.T, r release, members ...string) (fixtureDir string) {
	t.Helper()
	return unpackArchive(t, filepath.Join("testdata", r.Commit+".tar.gz"), members...)
}

func unpackArchive(t *testing.T, file string, members ...string) (fixtureDir string) {
	t.Helper()
	dir := t.TempDir()
	// The files keep their modes and times, because both are part of a volume's content.
	args := append([]string{"-xzpf", file, "-C", dir}, members...)
	if out, err := exec.Command("tar", args...).CombinedOutput(); err != nil {
		t.Fatalf("tar failed: %v: %s", err, out)
	}
	return dir
}

// startFromFixture starts the current binary on the stored data directories of a release.
func startFromFixture(t *testing.T, r release) *fixture.Cluster {
	t.Helper()
	c := startFromUnpackedFixture(t, unpackFixture(t, r))
	c.WaitForStdout(fmt.Sprintf("state version %d, the newest", fsm.StateVersion), "upgrade") // the finish waits for the agent
	return c
}

// startStoredServer starts the current binary on the server's directory in an unpacked archive.
func startStoredServer(t *testing.T, dir string) *fixture.Cluster {
	t.Helper()
	reissueCertificates(t, dir, "client")
	// The server would delete audit files that are older than 90 days.
	runLocally(t, dir, "find server1 -exec touch {} +")
	c := fixture.Start(t, rig.Config{Dir: dir, Servers: 1, Devices: "2xH100-80GB", Timing: "fast", NoSharedDir: true})
	c.Must(os.WriteFile(filepath.Join(c.ClientDir(), "client.json"), fmt.Appendf(nil, `{"servers":[%q]}`, c.Servers[0].Addr), 0o600))
	return c
}

// startFromUnpackedFixture starts the current binary on a directory from unpackFixture.
func startFromUnpackedFixture(t *testing.T, dir string) *fixture.Cluster {
	t.Helper()
	reissueCertificates(t, dir, "agent1")
	// An agent rejects a data directory of another host until this file is deleted.
	if err := os.RemoveAll(filepath.Join(dir, "agent1", "place.json")); err != nil {
		t.Fatal(err)
	}
	c := startStoredServer(t, dir)
	// The stored node is ready and may have the agent's address, so only a new label shows that the agent has registered.
	const newLabel = "started-from-archive"
	c.AgentArgs = func(int) []string { return []string{"--label", newLabel + "=true"} }
	if _, err := c.AddAgent(c.Ctx, 0); err != nil {
		t.Fatal(err)
	}
	c.WaitForStdout(newLabel, "nodes", "-o", "json")
	return c
}

func checkClusterFromFixtureIsIntact(t *testing.T, r release) {
	c := startFromFixture(t, r)
	ctx := c.Ctx
	status, err := c.Status(ctx)
	if err != nil || status.StateVersion != fsm.StateVersion || status.InvariantFault != "" {
		t.Errorf("Status() returned state version %d, invariant violation %q and error %v; want version %d and no error", status.GetStateVersion(), status.GetInvariantFault(), err, fsm.StateVersion)
	}
	for _, row := range []struct {
		verb, has string
	}{
		{"ps -a", `nightly-1 +scheduled`},
		{"ps -a", `sweep-1 +running`},
		{"checkpoints saves", `7`},
		{"data ls", `tiny`},
		{"queue ls", `detection +1`},
		{"key ls", `web`},
		{"reserve ls", `cooling`},
		{"config get", `conservative`},
	} {
		if out := c.MustRun(strings.Fields(row.verb)...); !regexp.MustCompile(row.has).MatchString(out) {
			t.Errorf("llmos %s printed text without a match for %s:\n%s", row.verb, row.has, out)
		}
	}
	copied := filepath.Join(c.Dir, "pulled")
	c.MustRun("data", "pull", "tiny:v1", copied)
	if b, err := os.ReadFile(filepath.Join(copied, "model", "weights")); string(b) != "0123456789" {
		t.Errorf("the pulled artifact contains %q (error: %v), want \"0123456789\"", b, err)
	}
	c.WaitForStdout("2/2", "ps")
	c.WaitForStdout("running", "why", "saves")
	c.MustRun("stop", "saves")
	c.MustRun("wait", "waits")
	c.MustRun("wait", "sweep")
	if r.StateVersion >= 9 {
		checkVersion9ObjectsAreIntact(t, c)
	}
	if r.StateVersion >= 8 {
		checkVersion8ObjectsAreIntact(t, c)
	}
	if r.StateVersion >= 6 {
		checkVersion6ObjectsAreIntact(ctx, t, c)
	}
}
