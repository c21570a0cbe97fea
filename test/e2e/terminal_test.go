package e2e

import (
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/creack/pty"

	"llmos/test/harness/wait"
)

// tcpProxy is a TCP proxy that a test can cut to simulate a network failure.
type tcpProxy struct {
	t  *testing.T
	to string
	l  net.Listener

	mu    sync.Mutex
	conns []net.Conn
}

// startProxy starts a tcpProxy that listens at the address at and forwards to the address to.
// Reusing the address of a cut proxy restores the connection.
func startProxy(t *testing.T, at, to string) *tcpProxy {
	t.Helper()
	l, err := net.Listen("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	w := &tcpProxy{t: t, to: to, l: l}
	t.Cleanup(w.closeListenerAndConns)
	go w.serve()
	return w
}

func (w *tcpProxy) serve() {
	for {
		in, err := w.l.Accept()
		if err != nil {
			return
		}
		out, err := net.Dial("tcp", w.to)
		if err != nil {
			in.Close()
			continue
		}
		w.mu.Lock()
		w.conns = append(w.conns, in, out)
		w.mu.Unlock()
		go func() { _, _ = io.Copy(in, out) }()
		go func() { _, _ = io.Copy(out, in) }()
	}
}

func (w *tcpProxy) closeListenerAndConns() {
	w.l.Close()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		c.Close()
	}
}

// terminal is a command running on a pseudo-terminal, with the output that it has printed so far.
type terminal struct {
	t      testing.TB
	cmd    *exec.Cmd
	tty    *os.File
	output string
}

func (c *testCluster) startOnTerminal(args ...string) *terminal {
	c.T.Helper()
	w := &terminal{t: c.T, cmd: c.Command(c.Ctx, args...)}
	var err error
	if w.tty, err = pty.StartWithSize(w.cmd, &pty.Winsize{Rows: 24, Cols: 80}); err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { w.tty.Close(); _ = w.cmd.Process.Kill(); _ = w.cmd.Wait() })
	return w
}

func (w *terminal) write(text string) {
	w.t.Helper()
	if _, err := io.WriteString(w.tty, text); err != nil {
		w.t.Fatal(err)
	}
}

// waitForOutput reads from the terminal until text appears in the new output.
func (w *terminal) waitForOutput(text string) {
	w.t.Helper()
	from := len(w.output)
	for buf := make([]byte, 4096); !strings.Contains(w.output[from:], text); {
		n, err := w.tty.Read(buf)
		w.output += string(buf[:n])
		if err != nil {
			w.t.Fatalf("the command exited after printing %q, want text that contains %q", w.output, text)
		}
	}
}

// TestTerminalSessionSurvivesDisconnect checks that a command on a terminal keeps running when the
// connection drops. The CLI must reconnect without losing keystrokes. A second CLI then takes over
// the session and receives the command's exit code.
func TestTerminalSessionSurvivesDisconnect(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "none")
	id := c.submit(c.newJobSpec("held", 1, 0))
	c.waitForRunning(id)
	w := startProxy(t, "127.0.0.1:0", c.ServerAddrs())
	first := c.startOnTerminal("exec", id, "--server", w.l.Addr().String(), "--", "sh", "-c",
		`trap 'echo hung up' HUP; stty -echo; echo "shell of $$"; while read -r line; do echo "got $line"; [ "$line" != end ] || exit 7; done`)
	first.waitForOutput("shell of ")
	first.write("one\n")
	first.waitForOutput("got one")
	w.closeListenerAndConns()
	first.write("two\n") // The user types this line while disconnected.
	first.waitForOutput("connection lost, reconnecting")
	startProxy(t, w.l.Addr().String(), c.ServerAddrs())
	first.waitForOutput("got two")
	first.write("three\n")
	first.waitForOutput("got three")
	if strings.Count(first.output, "got two") != 1 || strings.Contains(first.output, "hung up") {
		t.Errorf("the terminal shows %q, want \"got two\" once and no SIGHUP", first.output)
	}
	second := c.startOnTerminal("attach", id)
	second.waitForOutput("got three") // the earlier output is replayed
	first.waitForOutput("another client has taken over this terminal session")
	second.write("end\n")
	second.waitForOutput("got end")
	_, _ = io.Copy(io.Discard, second.tty)
	if _ = second.cmd.Wait(); second.cmd.ProcessState.ExitCode() != 7 {
		t.Errorf("llmos attach ended with %v, want exit code 7", second.cmd.ProcessState)
	}
}

// TestSignalReachesProcessUnderWrapperShell sends a signal to one rank and to all ranks. It must
// reach the process that handles it without killing the parent shell. A signal that no process
// handles is not sent.
func TestSignalReachesProcessUnderWrapperShell(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "none")
	job := c.newJobSpec("saving", 2, 0)
	job.Roles[0].Command = []string{"sh", "-c", `sh -c 'trap "echo saved" USR1; echo up; while [ ! -e "$END" ]; do sleep 0.05; done'; echo over`}
	id := c.submit(job)
	c.waitForRunning(id)
	waitForCount := func(rank, text string, times int) {
		t.Helper()
		wait.For(t, "rank "+rank+" to print "+text, func() bool { return strings.Count(runCLI(t, c, "logs", "--rank", rank, id).stdout, text) == times })
	}
	waitForCount("0", "up", 1)
	waitForCount("1", "up", 1)
	if sent := runCLI(t, c, "signal", id+".1", "USR1"); sent.code != 0 || sent.stdout != id+": sent SIGUSR1 to 1 process in 1 of 1 running rank\n" {
		t.Errorf("llmos signal to rank 1 returned %v, want exit code 0 and a report of 1 signaled process", sent)
	}
	waitForCount("1", "saved", 1)
	if sent := runCLI(t, c, "signal", "--signal", "10", id); sent.code != 0 {
		t.Errorf("llmos signal to all ranks returned %v, want exit code 0", sent)
	}
	waitForCount("1", "saved", 2)
	waitForCount("0", "saved", 1)
	checkErrorContains(t, runCLI(t, c, "signal", id, "SIGUSR2"), "no process of the task handles SIGUSR2", "--force")
	checkErrorContains(t, runCLI(t, c, "signal", id, "USR9"), `unknown signal "USR9"`)
	c.finishJob("saving")
	c.waitForSuccess(id)
	checkErrorContains(t, runCLI(t, c, "signal", id, "USR1"), "has no running task")
}

// TestForwardedPortSurvivesLoadAndDisconnect checks that llmos forward serves 100 concurrent
// connections, accepts new ones after the cluster is reachable again, and exits when the job ends.
func TestForwardedPortSurvivesLoadAndDisconnect(t *testing.T) {
	skipIfShort(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's server requires python3")
	}
	c := startCluster(t, 1, 1, "none")
	job := c.newJobSpec("served", 1, 0)
	job.Roles[0].Command, job.Roles[0].Ports = []string{"python3", "-c", httpServerProgram}, []string{"http"}
	id := c.submit(job)
	c.WaitUntilReady(id)
	w := startProxy(t, "127.0.0.1:0", c.ServerAddrs())
	f := c.startOnTerminal("forward", id, "0:"+c.taskEnv(id, "LLMOS_PORT_HTTP"), "--server", w.l.Addr().String())
	f.waitForOutput(" to port ")
	address := regexp.MustCompile(`http://([0-9.:]+)`).FindStringSubmatch(f.output)[1]
	if !allConnectionsRespond(address, 100) {
		t.Error("some of 100 concurrent connections got no response, want a response on each")
	}
	w.closeListenerAndConns()
	go allConnectionsRespond(address, 1) // a request arrives during the outage
	f.waitForOutput("lost the connection to the cluster")
	startProxy(t, w.l.Addr().String(), c.ServerAddrs())
	f.waitForOutput("reconnected to the cluster")
	if !allConnectionsRespond(address, 1) {
		t.Error("a connection after the reconnect got no response, want one")
	}
	runCLI(t, c, "stop", id)
	f.waitForOutput(id + " has finished")
	_, _ = io.Copy(io.Discard, f.tty)
	if _ = f.cmd.Wait(); f.cmd.ProcessState.ExitCode() != 1 {
		t.Errorf("llmos forward ended with %v, want exit code 1", f.cmd.ProcessState)
	}
}

// allConnectionsRespond opens n connections at the same time, and reports whether each one gets a
// response.
func allConnectionsRespond(address string, n int) bool {
	var open []net.Conn
	for range n {
		c, err := net.Dial("tcp", address)
		if err != nil {
			return false
		}
		defer c.Close()
		open = append(open, c)
	}
	for _, c := range open {
		_, _ = io.WriteString(c, "GET / HTTP/1.0\r\n\r\n")
		if output, _ := io.ReadAll(c); !strings.Contains(string(output), "hello from rank 0") {
			return false
		}
	}
	return true
}

// TestSSHAndSCPReachTask uses the OpenSSH clients to run commands in a task and to copy files in
// both directions.
func TestSSHAndSCPReachTask(t *testing.T) {
	skipIfShort(t)
	for _, client := range []string{"ssh", "scp"} {
		if _, err := exec.LookPath(client); err != nil {
			t.Skip(err)
		}
	}
	c := startCluster(t, 1, 1, "none")
	id := c.submit(c.newJobSpec("entered", 1, 0))
	c.waitForRunning(id)
	config := filepath.Join(c.markerDir, "config")
	if err := os.WriteFile(config, []byte(runCLI(t, c, "ssh-config", "--client-dir", c.ClientDir()).stdout), 0o600); err != nil {
		t.Fatal(err)
	}
	host := id + ".0.llmos"
	cmd := exec.CommandContext(c.Ctx, "ssh", "-F", config, host, `cat; echo "rank $RANK" >&2; exit 5`)
	cmd.Stdin = strings.NewReader("typed")
	var stderr strings.Builder // SSH does not preserve the order between the two streams
	cmd.Stderr = &stderr
	if out, _ := cmd.Output(); cmd.ProcessState.ExitCode() != 5 || string(out) != "typed" || stderr.String() != "rank 0\n" {
		t.Errorf("ssh ended with %v, stdout %q and stderr %q; want exit code 5, the input and \"rank 0\"", cmd.ProcessState, out, stderr.String())
	}
	cmd = exec.CommandContext(c.Ctx, "ssh", "-F", config, host, `set -o pipefail; [[ $# = 0 ]] && echo rank{0,1} 'a  "b"'`)
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "rank0 rank1 a  \"b\"\n" {
		t.Errorf("ssh with bash syntax returned error %v and printed %q, want the expanded words", err, out)
	}
	for _, paths := range [][2]string{{config, host + ":copied"}, {host + ":copied", config + ".back"}} {
		if output, err := exec.CommandContext(c.Ctx, "scp", "-q", "-F", config, paths[0], paths[1]).CombinedOutput(); err != nil {
			t.Fatalf("scp %s failed: %v: %s", paths, err, output)
		}
	}
	// The manual states that scp resolves ~/ to the working directory. -s selects SFTP, which is
	// the default since OpenSSH 9.0.
	if out, err := exec.CommandContext(c.Ctx, "scp", "-q", "-s", "-F", config, config, host+":~/tilde").CombinedOutput(); err != nil {
		t.Errorf("scp to ~/ failed: %v: %s", err, out)
	}
	if out, err := exec.CommandContext(c.Ctx, "ssh", "-F", config, host, "cmp copied tilde").CombinedOutput(); err != nil {
		t.Errorf("scp to ~/ did not write to the working directory: %v: %s", err, out)
	}
	sent, _ := os.ReadFile(config)
	if back, err := os.ReadFile(config + ".back"); err != nil || string(back) != string(sent) {
		t.Errorf("the file copied back with scp differs from the original (read error: %v), want equal content", err)
	}
}
