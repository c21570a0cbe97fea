package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/server/archive"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// checkErrorWithHint checks that a command failed with a helpful error: a nonzero exit code, a
// message that contains the given words, a hint on its own line, and no stack trace.
func checkErrorWithHint(t *testing.T, s commandResult, words ...string) {
	t.Helper()
	checkErrorContains(t, s, append(words, "\nhint: ")...)
}

// checkErrorContains is like checkErrorWithHint, but does not require a separate hint line. Errors in a job
// file have their hint on the same line.
func checkErrorContains(t *testing.T, s commandResult, words ...string) {
	t.Helper()
	if s.code == 0 {
		t.Errorf("the command returned %v, want a nonzero exit code", s)
	}
	for _, w := range words {
		if !strings.Contains(s.stderr, w) {
			t.Errorf("the command printed the error %q, want text that contains %q", s.stderr, w)
		}
	}
	for _, w := range []string{"panic", "goroutine ", "runtime error"} {
		if strings.Contains(s.stderr, w) {
			t.Errorf("the command printed a stack trace, want an error message:\n%s", s.stderr)
		}
	}
}

func TestInvalidSubmitFailsWithClearError(t *testing.T) {
	c := startCluster(t, 1, 2, "4xH100-80GB")
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "job.yaml")
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for _, tc := range []struct{ name, text, line, fault, hint string }{
		{"unknown field", "name: x\ncommand: [true]\nreplcas: 3\n", "job.yaml:3: replcas: ", "unknown field", "did you mean"},
		{"wrong unit", "name: x\ncommand: [true]\nresources: {memory: 10 GBs}\n", "job.yaml:3: resources.memory: ", `unknown unit "GBs"`, "did you mean 10GB?"},
		{"negative", "name: x\ncommand: [true]\nresources: {gpus: -1}\n", "job.yaml:3: resources.gpus: ", "invalid value -1: must not be negative", "use a number from"},
		{"duplicate role", "name: x\nroles:\n- {name: a, command: [true]}\n- {name: a, command: [true]}\n", "job.yaml:4: roles[1].name: ", "is already used by roles[0]", "a unique name"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			checkErrorContains(t, runCLI(t, c, "run", file(tc.text)), tc.line, tc.fault, tc.hint)
		})
	}
	cases := []struct {
		name  string
		args  []string
		words []string
	}{
		{"no such file", []string{"run", "nowhere.yaml"}, []string{"nowhere.yaml"}},
		{"impossible for a node", []string{"run", "--gpus", "16", "--", "true"}, []string{"needs 16 GPUs", "the largest node has 4", "8 in the whole cluster"}},
		{"no such job", []string{"why", "nothing"}, []string{"nothing"}},
		{"no such verb", []string{"rnu"}, []string{"rnu"}},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) { checkErrorWithHint(t, runCLI(t, c, tc.args...), tc.words...) })
	}
	if s := runCLI(t, c, "ps", "-a", "-o", "json"); strings.Contains(s.stdout, `"id"`) {
		t.Errorf("llmos ps lists a job after only rejected submissions, want none:\n%s", s.stdout)
	}
}

// TestJobStartFailureReportsCause checks that errors that only the node can detect, such as a
// missing command, appear in the job's final status.
func TestJobStartFailureReportsCause(t *testing.T) {
	c := startCluster(t, 1, 1, "")
	for _, tc := range []struct {
		name  string
		args  []string
		words []string
	}{
		{"command", []string{"run", "--wait", "--", "pyhton", "train.py"}, []string{"pyhton", "not found"}},
		{"folder", []string{"run", "--wait", "--workdir", "/no/such/folder", "--", "true"}, []string{"/no/such/folder", "does not exist"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := runCLI(t, c, tc.args...)
			if s.code == 0 {
				t.Error("llmos run --wait exited with code 0, want the job's nonzero exit code")
			}
			for _, w := range tc.words {
				if !strings.Contains(s.stdout+s.stderr, w) {
					t.Errorf("llmos run --wait returned %v, want output that contains %q", s, w)
				}
			}
		})
	}
	if s := runCLI(t, c, "run", "--wait", "--", "sh", "-c", "exit 42"); s.code != 42 {
		t.Errorf("llmos run --wait exited with code %d, want the job's exit code 42\n%s", s.code, s.stderr)
	}
}

func TestDuplicateActiveJobNameIsRejected(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "")
	if s := runCLI(t, c, "run", "--name", "solo", "--", "sleep", "60"); s.code != 0 {
		t.Fatalf("the first llmos run returned %v, want exit code 0", s)
	}
	checkErrorWithHint(t, runCLI(t, c, "run", "--name", "solo", "--", "sleep", "60"), "solo")
	if s := runCLI(t, c, "stop", "solo"); s.code != 0 {
		t.Fatalf("llmos stop returned %v, want exit code 0", s)
	}
}

func TestJoinWithBadTokenIsRejected(t *testing.T) {
	c := startCluster(t, 1, 0, "")
	agent := func(dir string, args ...string) commandResult {
		return runProgram(t, nil, c.LLMOS(), append([]string{"agent", "--listen", "127.0.0.1:0", "--data-dir", dir}, args...)...)
	}
	t.Run("token used twice", func(t *testing.T) {
		token, err := c.Token(c.Ctx, "server")
		if err != nil {
			t.Fatal(err)
		}
		first := runProgram(t, []string{"LLMOS_CLIENT_DIR=" + filepath.Join(t.TempDir(), "client")}, c.LLMOS(),
			"login", token, "--server", c.Servers[0].Addr)
		checkErrorWithHint(t, first, "role")
		user, err := c.Token(c.Ctx, "admin")
		if err != nil {
			t.Fatal(err)
		}
		dir := filepath.Join(t.TempDir(), "client")
		if s := runProgram(t, []string{"LLMOS_CLIENT_DIR=" + dir}, c.LLMOS(), "login", user, "--server", c.Servers[0].Addr); s.code != 0 {
			t.Fatalf("llmos login with a new token returned %v, want exit code 0", s)
		}
		checkErrorWithHint(t, runProgram(t, []string{"LLMOS_CLIENT_DIR=" + filepath.Join(t.TempDir(), "other")}, c.LLMOS(),
			"login", user, "--server", c.Servers[0].Addr), "used")
	})
	t.Run("wrong authority", func(t *testing.T) {
		other := startCluster(t, 1, 0, "")
		token, err := other.Token(c.Ctx, "agent")
		if err != nil {
			t.Fatal(err)
		}
		dir := filepath.Join(t.TempDir(), "agent")
		checkErrorWithHint(t, agent(dir, "--join", c.Servers[0].Addr, "--token", token), "certificate authority")
		if _, err := os.Stat(filepath.Join(dir, "identity.json")); err == nil {
			t.Error("identity.json exists after a rejected join, want no file")
		}
	})
	t.Run("not a token", func(t *testing.T) {
		checkErrorWithHint(t, agent(filepath.Join(t.TempDir(), "agent"), "--join", c.Servers[0].Addr, "--token", "secret"), "token")
	})
	t.Run("no token", func(t *testing.T) {
		checkErrorWithHint(t, agent(filepath.Join(t.TempDir(), "agent"), "--join", c.Servers[0].Addr), "token")
	})
}

func TestDaemonRejectsBadDataDirOrBusyPort(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "")
	server := func(dir string, args ...string) commandResult {
		return runProgram(t, []string{"LLMOS_CLIENT_DIR=" + filepath.Join(t.TempDir(), "client")}, c.LLMOS(),
			append([]string{"server", "--listen", "127.0.0.1:0", "--data-dir", dir}, args...)...)
	}
	t.Run("started twice", func(t *testing.T) {
		checkErrorWithHint(t, server(c.Servers[0].DataDir), "another llmos process is using data directory")
	})
	t.Run("an agent's", func(t *testing.T) {
		c.Agents[0].Kill()
		checkErrorWithHint(t, server(c.Agents[0].DataDir), "agent")
	})
	t.Run("neither bootstrapped nor joined", func(t *testing.T) {
		checkErrorWithHint(t, server(filepath.Join(t.TempDir(), "new")), "--bootstrap")
	})
	t.Run("port taken", func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "new")
		checkErrorWithHint(t, runProgram(t, nil, c.LLMOS(), "server", "--bootstrap", "--listen", c.Servers[0].Addr, "--data-dir", dir), c.Servers[0].Addr)
		if _, err := os.Stat(filepath.Join(dir, "identity.json")); err == nil {
			t.Error("identity.json exists after a bootstrap on a busy port, want no file")
		}
	})
	t.Run("another cluster's", func(t *testing.T) {
		other := startCluster(t, 1, 0, "")
		token, err := other.Token(c.Ctx, "server")
		if err != nil {
			t.Fatal(err)
		}
		c.Servers[0].Stop(wait.Timeout)
		checkErrorWithHint(t, server(c.Servers[0].DataDir, "--join", other.Servers[0].Addr, "--token", token), "cluster")
	})
}

// TestCorruptServerFileFailsStartup corrupts each file of a stopped server in turn. The server must
// fail to start with a short error message.
func TestCorruptServerFileFailsStartup(t *testing.T) {
	c := startCluster(t, 1, 0, "")
	for range 5 {
		if s := runCLI(t, c, "token", "create", "--role", "agent"); s.code != 0 {
			t.Fatalf("llmos returned %v, want exit code 0", s)
		}
	}
	p := c.Servers[0]
	p.Stop(wait.Timeout)
	var files []string
	err := filepath.Walk(filepath.Join(p.DataDir, "raft"), func(path string, info os.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() && info.Size() > 0 && info.Name() != archive.DBFile { // a server can run without its job archive
			files = append(files, path)
		}
		return err
	})
	if err != nil || len(files) == 0 {
		t.Fatalf("found no files in %s/raft (error: %v), want at least one", p.DataDir, err)
	}
	for _, path := range files {
		t.Run(filepath.Base(path), func(t *testing.T) {
			whole, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			defer func() {
				if err := os.WriteFile(path, whole, 0o600); err != nil {
					t.Fatal(err)
				}
			}()
			broken := append([]byte{}, whole...)
			for i := range min(len(broken), 16<<10) {
				broken[i] ^= 0x5a
			}
			if err := os.WriteFile(path, broken, 0o600); err != nil {
				t.Fatal(err)
			}
			checkErrorWithHint(t, runProgram(t, nil, c.LLMOS(), "server", "--listen", "127.0.0.1:0", "--data-dir", p.DataDir), p.DataDir)
		})
	}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitLeader(c.Ctx); err != nil {
		t.Errorf("WaitLeader() after the server's files were restored returned %v, want a leader", err)
	}
}

// TestFullDiskStopsServerUntilSpaceIsFreed runs a server on a small file system and fills it. The
// server must exit with an error that names the full disk, and start again once there is space.
func TestFullDiskStopsServerUntilSpaceIsFreed(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("mounting the small file system of this test requires root")
	}
	dir := t.TempDir()
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=24m", "tmpfs", dir).CombinedOutput(); err != nil {
		t.Skipf("tmpfs cannot be mounted here: %v: %s", err, out)
	}
	t.Cleanup(func() { _ = exec.Command("umount", "-l", dir).Run() })
	c := startClusterWith(t, rig.Config{Dir: filepath.Join(dir, "cluster"), Servers: 1}, testTimeout)
	if err := fillDisk(filepath.Join(dir, "ballast")); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the server to exit because its disk is full", func() bool {
		runProgram(t, []string{"LLMOS_CLIENT_DIR=" + c.ClientDir()}, "timeout", "3", c.LLMOS(), "token", "create", "--role", "agent")
		return c.Servers[0].Pid() == 0
	})
	if err := os.Remove(filepath.Join(dir, "ballast")); err != nil {
		t.Fatal(err)
	}
	log, err := os.ReadFile(c.Servers[0].LogFile)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(log), "no space left") || !strings.Contains(string(log), "hint:") {
		t.Errorf("the server's log is %q, want \"no space left\" and a hint", log)
	}
	if err := c.Servers[0].Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitLeader(c.Ctx); err != nil {
		t.Errorf("WaitLeader() after disk space was freed returned %v, want a leader", err)
	}
}

// fillDisk writes to a file until the disk is full.
func fillDisk(path string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	for size := 1 << 20; size >= 1; size /= 4 {
		block := make([]byte, size)
		for {
			if _, err := f.Write(block); err != nil {
				break
			}
		}
	}
	return nil
}
