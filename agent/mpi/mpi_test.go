package mpi

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// TestMain lets the test binary run the hidden MPI subcommands of the llmos binary.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case TaskCommand, LauncherCommand, RankCommand:
			os.Exit(Main(os.Args[1], os.Args[2:]))
		}
	}
	os.Exit(m.Run())
}

// testGang is an MPI job attempt whose tasks run as child processes of the test.
type testGang struct {
	tasks  []*exec.Cmd
	dirs   []string
	hungUp chan struct{} // signaled when a task with a different key closes a connection
}

// startProxyTo starts a TCP proxy to the task at the address to, and returns the proxy's address.
// The proxy signals hungUp when the task closes a connection.
func (g *testGang) startProxyTo(t *testing.T, to string) (proxyAddr string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			down, err := l.Accept()
			if err != nil {
				return
			}
			up, err := net.Dial("tcp", to)
			if err != nil {
				down.Close() // The task is not listening yet.
				continue
			}
			go func() {
				defer up.Close()
				_, _ = io.Copy(up, down)
			}()
			_, _ = io.Copy(down, up)
			down.Close()
			select {
			case g.hungUp <- struct{}{}:
			default:
			}
		}
	}()
	return l.Addr().String()
}

func startGang(t *testing.T, world int, otherKey int, command ...string) *testGang {
	t.Helper()
	root := t.TempDir()
	if err := os.WriteFile(filepath.Join(root, "mpirun"), []byte(rig.MPIRun), 0o755); err != nil {
		t.Fatal(err)
	}
	ports := make([]string, world+1)
	for i := range ports {
		port, err := rig.FreePort() // No outgoing connection can take this port before the task listens.
		if err != nil {
			t.Fatal(err)
		}
		ports[i] = strconv.Itoa(port)
	}
	peers := make([]string, world)
	for i := range peers {
		peers[i] = "127.0.0.1:" + ports[i]
	}
	g := &testGang{hungUp: make(chan struct{}, 1)}
	if otherKey >= 0 {
		peers[otherKey] = g.startProxyTo(t, peers[otherKey])
	}
	for rank := range world {
		dir := filepath.Join(root, "task"+strconv.Itoa(rank))
		if err := os.Mkdir(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		key := bytes.Repeat([]byte{7}, 32)
		if rank == otherKey {
			key[0] = 8
		}
		keyFile := filepath.Join(dir, "key")
		if err := os.WriteFile(keyFile, []byte(hex.EncodeToString(key)), 0o400); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command(os.Args[0], append([]string{TaskCommand, "--"}, command...)...)
		cmd.Env = []string{"PATH=" + root + ":/usr/bin:/bin", "TMPDIR=" + dir, "RANK=" + strconv.Itoa(rank), "WORLD_SIZE=" + strconv.Itoa(world),
			"MASTER_ADDR=127.0.0.1", "MASTER_PORT=" + ports[world], "LLMOS_JOB_ID=j-1", "LLMOS_EPOCH=1", "LLMOS_ATTEMPT_KEY_FILE=" + keyFile,
			PeersEnvVar + "=" + strings.Join(peers, ","), portEnvVar + "=" + ports[rank]}
		log, err := os.Create(filepath.Join(dir, "log"))
		if err != nil {
			t.Fatal(err)
		}
		cmd.Stdout, cmd.Stderr = log, log
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		log.Close()
		t.Cleanup(func() { _ = cmd.Process.Kill() })
		g.tasks, g.dirs = append(g.tasks, cmd), append(g.dirs, dir)
	}
	return g
}

// waitForExitCode waits for a rank's task to exit and returns its exit code.
func (g *testGang) waitForExitCode(rank int) int {
	_ = g.tasks[rank].Wait()
	return shellExitCode(g.tasks[rank].ProcessState)
}

func (g *testGang) readLog(rank int) string {
	b, _ := os.ReadFile(filepath.Join(g.dirs[rank], "log"))
	return string(b)
}

// waitForLogLine waits until every rank's log contains line.
func (g *testGang) waitForLogLine(t *testing.T, line string) {
	t.Helper()
	for rank := range g.dirs {
		wait.NoError(t, func() error {
			if log := g.readLog(rank); !strings.Contains(log, line) {
				return fmt.Errorf("rank %d printed %q, want it to contain %q", rank, log, line)
			}
			return nil
		})
	}
}

// writeScript writes a shell script to a file and returns the file's path.
func writeScript(t *testing.T, text string) (scriptPath string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestEachMPIRankRunsInOwnTask(t *testing.T) {
	g := startGang(t, 3, -1, writeScript(t, "echo rank $RANK of $WORLD_SIZE in $TMPDIR: $1\n"), "word")
	for rank := range g.tasks {
		code := g.waitForExitCode(rank)
		if want := fmt.Sprintf("rank %d of 3 in %s: word\n", rank, g.dirs[rank]); code != 0 || g.readLog(rank) != want {
			t.Errorf("rank %d exited with code %d and printed %q, want code 0 and %q", rank, code, g.readLog(rank), want)
		}
	}
}

// TestExplicitMPIRunLogsEachRankToOwnTask covers a job whose command is mpirun. Each rank must
// still write to its own task's log, unless a shell redirects mpirun's output.
func TestExplicitMPIRunLogsEachRankToOwnTask(t *testing.T) {
	say := writeScript(t, "echo rank $RANK, bound to $OMPI_MCA_hwloc_base_binding_policy and $PRTE_MCA_hwloc_default_binding_policy\n")
	g := startGang(t, 3, -1, "mpirun", "-np", "3", say)
	for rank := range g.tasks {
		code := g.waitForExitCode(rank)
		want := fmt.Sprintf("rank %d, bound to ", rank)
		if code != 0 || !strings.HasPrefix(g.readLog(rank), want) || strings.Count(g.readLog(rank), "\n") != 1 {
			t.Errorf("rank %d exited with code %d and printed %q, want code 0 and one line that starts with %q",
				rank, code, g.readLog(rank), want)
		}
	}
	if want := "rank 0, bound to none and none\n"; g.readLog(0) != want {
		t.Errorf("rank 0 printed %q, want %q", g.readLog(0), want)
	}
	g = startGang(t, 1, -1, "/bin/sh", "-c", "mpirun -np 1 "+say+" | cut -c 1-6")
	if code := g.waitForExitCode(0); code != 0 || g.readLog(0) != "rank 0\n" {
		t.Errorf("mpirun in a pipeline exited with code %d and printed %q, want code 0 and \"rank 0\n\"", code, g.readLog(0))
	}
}

// TestDaemonRunsWithRequestOfAnyLength sends requests that end where the JSON decoder's buffer ends.
// The decoder then leaves the request's newline in the connection.
func TestDaemonRunsWithRequestOfAnyLength(t *testing.T) {
	lengths := []int{64, 128, 256, 512, 1024, 1536}
	script := "#!/bin/sh\n"
	for i, length := range lengths {
		command := fmt.Sprintf("%-*s", length-len(`{"command":""}`), "sh -c 'echo started'")
		script += fmt.Sprintf("$OMPI_MCA_plm_rsh_agent rank%d %q &\n", i+1, command)
	}
	mpirun := filepath.Join(t.TempDir(), "mpirun")
	if err := os.WriteFile(mpirun, []byte(script+"wait\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	g := startGang(t, len(lengths)+1, -1, mpirun)
	for i, length := range lengths {
		code := g.waitForExitCode(i + 1)
		if log := g.readLog(i + 1); code != 0 || log != "started\n" {
			t.Errorf("with a request of %d bytes, the task exited with code %d and printed %q, want code 0 and %q",
				length, code, log, "started\n")
		}
	}
	if code := g.waitForExitCode(0); code != 0 {
		t.Errorf("rank 0 exited with code %d, want 0; output: %s", code, g.readLog(0))
	}
}

// TestTasksUnusedByMPIRunExitSuccessfully runs mpirun from a shell, with fewer ranks than the job
// has tasks. The unused tasks must exit too.
func TestTasksUnusedByMPIRunExitSuccessfully(t *testing.T) {
	g := startGang(t, 3, -1, "/bin/sh", "-c", "exec mpirun -np 1 true")
	for rank := range g.tasks {
		if code := g.waitForExitCode(rank); code != 0 || g.readLog(rank) != "" {
			t.Errorf("the unused rank %d exited with code %d and printed %q, want code 0 and no output", rank, code, g.readLog(rank))
		}
	}
}

// startSleepingGang starts a gang whose ranks print "here" and then wait. Each rank exits with code
// 3 on SIGTERM.
func startSleepingGang(t *testing.T) *testGang {
	t.Helper()
	g := startGang(t, 3, -1, writeScript(t, "trap 'exit 3' TERM\necho $$ > $TMPDIR/pid\necho here\nwhile :; do sleep 0.05; done\n"))
	g.waitForLogLine(t, "here")
	return g
}

func TestFailedRankExitsBeforeOtherRanks(t *testing.T) {
	g := startSleepingGang(t)
	b, err := os.ReadFile(filepath.Join(g.dirs[1], "pid"))
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if code := g.waitForExitCode(1); code != exitKilled {
		t.Errorf("rank 1 exited with code %d, want %d; output: %s", code, exitKilled, g.readLog(1))
	}
	for _, rank := range []int{0, 2} { // Stop the other ranks, as llmos would.
		if err := g.tasks[rank].Process.Signal(syscall.SIGTERM); err != nil {
			t.Errorf("rank %d exited before it was stopped, want it still running; output: %s", rank, g.readLog(rank))
		}
	}
	for _, rank := range []int{0, 2} {
		g.waitForExitCode(rank)
	}
}

// TestTaskRunningFailedMPIRunExitsFirst checks that the task in which mpirun fails exits before the
// other tasks, so that the job reports mpirun's exit code.
func TestTaskRunningFailedMPIRunExitsFirst(t *testing.T) {
	folder := t.TempDir()
	mpirun, there := filepath.Join(folder, "mpirun"), filepath.Join(folder, "there")
	text := fmt.Sprintf("#!/bin/sh\n$OMPI_MCA_plm_rsh_agent rank1 'trap \"rm %[1]s; exit 1\" TERM; echo > %[1]s; while :; do sleep 0.05; done' &\n"+
		"until [ -e %[1]s ]; do sleep 0.05; done\nkill -9 $!\nwhile [ -e %[1]s ]; do sleep 0.3; done\nexit 5\n", there)
	if err := os.WriteFile(mpirun, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
	g := startGang(t, 2, -1, mpirun)
	other := make(chan int, 1)
	go func() { other <- g.waitForExitCode(1) }()
	if code := g.waitForExitCode(0); code != 5 {
		t.Errorf("rank 0 exited with code %d, want mpirun's code 5; output: %s", code, g.readLog(0))
	}
	select {
	case code := <-other:
		t.Errorf("rank 1 exited first with code %d, want rank 0 to exit first; output: %s", code, g.readLog(1))
	default:
		_ = g.tasks[1].Process.Signal(syscall.SIGTERM)
		<-other
	}
}

func TestSIGTERMIsForwardedToEveryRank(t *testing.T) {
	g := startSleepingGang(t)
	for _, task := range g.tasks {
		if err := task.Process.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
	}
	for rank := range g.tasks {
		if code := g.waitForExitCode(rank); code != 3 {
			t.Errorf("rank %d exited with code %d, want the program's code 3; output: %s", rank, code, g.readLog(rank))
		}
	}
}

func TestMPILaunchWithWrongAuthKeyIsRejected(t *testing.T) {
	g := startGang(t, 2, 1, "true")
	<-g.hungUp
	_ = g.tasks[0].Process.Signal(syscall.SIGTERM)
	if code := g.waitForExitCode(0); code == 0 {
		t.Errorf("mpirun succeeded with a task that has another key, want a failure; output: %s", g.readLog(0))
	}
	_ = g.tasks[1].Process.Signal(syscall.SIGTERM)
	if code := g.waitForExitCode(1); code != 128+int(syscall.SIGTERM) {
		t.Errorf("the task with another key exited with code %d, want 143 from SIGTERM; output: %s", code, g.readLog(1))
	}
}

func TestHostFileNamesMapToRanks(t *testing.T) {
	if got := formatHostFile(3); got != "localhost slots=1\nrank1 slots=1\nrank2 slots=1\n" {
		t.Errorf("formatHostFile(3) = %q, want one slot each for localhost, rank1 and rank2", got)
	}
	for host, want := range map[string]int{"rank1": 1, "rank2": 2} {
		if got, err := rankFromHostname(host, 3); err != nil || got != want {
			t.Errorf("rankFromHostname(%s) = %d, %v; want %d", host, got, err, want)
		}
	}
	for _, host := range []string{"localhost", "rank0", "rank3", "rank", "rank-1", "gpu-1"} {
		if _, err := rankFromHostname(host, 3); err == nil {
			t.Errorf("rankFromHostname(%s) succeeded, want an error", host)
		}
	}
	_, err := rankFromHostname("gpu-1", 3)
	if want := `mpirun requested host "gpu-1", but the hosts of this job are rank1 to rank2; do not override the host file that llmos provides`; err.Error() != want {
		t.Errorf("rankFromHostname() returned the error %q, want %q", err, want)
	}
}
