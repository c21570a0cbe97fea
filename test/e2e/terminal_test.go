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
)

// wire is a TCP proxy that a test can cut to simulate a network failure.
type wire struct {
	t  *testing.T
	to string
	l  net.Listener

	mu   sync.Mutex
	ends []net.Conn
}

// lay starts a wire that listens at the address at and forwards to the address to. Reusing the
// address of a cut wire restores the connection.
func lay(t *testing.T, at, to string) *wire {
	t.Helper()
	l, err := net.Listen("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	w := &wire{t: t, to: to, l: l}
	t.Cleanup(w.cut)
	go w.carry()
	return w
}

func (w *wire) carry() {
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
		w.ends = append(w.ends, in, out)
		w.mu.Unlock()
		go func() { _, _ = io.Copy(in, out) }()
		go func() { _, _ = io.Copy(out, in) }()
	}
}

func (w *wire) cut() {
	w.l.Close()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.ends {
		c.Close()
	}
}

// window is a command running on a pseudo-terminal, with the output that it has printed so far.
type window struct {
	t    *testing.T
	cmd  *exec.Cmd
	tty  *os.File
	seen string
}

func (d *desk) open(args ...string) *window {
	d.t.Helper()
	w := &window{t: d.t, cmd: d.c.Command(d.ctx, args...)}
	var err error
	if w.tty, err = pty.StartWithSize(w.cmd, &pty.Winsize{Rows: 24, Cols: 80}); err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(func() { w.tty.Close(); _ = w.cmd.Process.Kill(); _ = w.cmd.Wait() })
	return w
}

func (w *window) write(text string) {
	w.t.Helper()
	if _, err := io.WriteString(w.tty, text); err != nil {
		w.t.Fatal(err)
	}
}

// until reads from the terminal until text appears in the new output.
func (w *window) until(text string) {
	w.t.Helper()
	from := len(w.seen)
	for buf := make([]byte, 4096); !strings.Contains(w.seen[from:], text); {
		n, err := w.tty.Read(buf)
		w.seen += string(buf[:n])
		if err != nil {
			w.t.Fatalf("it has ended without showing %q:\n%s", text, w.seen)
		}
	}
}

// TestTerminalSessionSurvivesDisconnect checks that a command on a terminal keeps running when the
// connection drops. The CLI must reconnect without losing keystrokes. A second CLI then takes over
// the session and receives the command's exit code.
func TestTerminalSessionSurvivesDisconnect(t *testing.T) {
	slow(t)
	d := sit(t, 1, "none")
	id := d.submit(d.job("held", 1, 0))
	d.seeRunning(id)
	w := lay(t, "127.0.0.1:0", d.c.ServerAddrs())
	first := d.open("exec", id, "--server", w.l.Addr().String(), "--", "sh", "-c",
		`trap 'echo hung up' HUP; stty -echo; echo "shell of $$"; while read -r line; do echo "got $line"; [ "$line" != end ] || exit 7; done`)
	first.until("shell of ")
	first.write("one\n")
	first.until("got one")
	w.cut()
	first.write("two\n") // The user types this line while disconnected.
	first.until("connection lost, reconnecting")
	lay(t, w.l.Addr().String(), d.c.ServerAddrs())
	first.until("got two")
	first.write("three\n")
	first.until("got three")
	if strings.Count(first.seen, "got two") != 1 || strings.Contains(first.seen, "hung up") {
		t.Errorf("it has shown:\n%s", first.seen)
	}
	second := d.open("attach", id)
	second.until("got three") // the earlier output is replayed
	first.until("another client has taken over this terminal session")
	second.write("end\n")
	second.until("got end")
	_, _ = io.Copy(io.Discard, second.tty)
	if _ = second.cmd.Wait(); second.cmd.ProcessState.ExitCode() != 7 {
		t.Errorf("the second ended with %v", second.cmd.ProcessState)
	}
}

// TestSignalReachesProcessUnderWrapperShell sends a signal to one rank and to all ranks. It must reach
// the process that handles it without killing the parent shell. A signal that no process handles is
// not sent.
func TestSignalReachesProcessUnderWrapperShell(t *testing.T) {
	slow(t)
	d := sit(t, 1, "none")
	job := d.job("saving", 2, 0)
	job.Roles[0].Command = []string{"sh", "-c", `sh -c 'trap "echo saved" USR1; echo up; while [ ! -e "$END" ]; do sleep 0.05; done'; echo over`}
	id := d.submit(job)
	d.seeRunning(id)
	says := func(rank, text string, times int) {
		t.Helper()
		waitFor(t, "rank "+rank+" to say "+text, func() bool { return strings.Count(llmos(t, d.c, "logs", "--rank", rank, id).out, text) == times })
	}
	says("0", "up", 1)
	says("1", "up", 1)
	if sent := llmos(t, d.c, "signal", id+".1", "USR1"); sent.code != 0 || sent.out != id+": sent SIGUSR1 to 1 process in 1 of 1 running rank\n" {
		t.Errorf("%+v", sent)
	}
	says("1", "saved", 1)
	if sent := llmos(t, d.c, "signal", "--signal", "10", id); sent.code != 0 {
		t.Errorf("%+v", sent)
	}
	says("1", "saved", 2)
	says("0", "saved", 1)
	refused(t, llmos(t, d.c, "signal", id, "SIGUSR2"), "no process of the task handles SIGUSR2", "--force")
	refused(t, llmos(t, d.c, "signal", id, "USR9"), `unknown signal "USR9"`)
	d.end("saving")
	d.seeDone(id)
	refused(t, llmos(t, d.c, "signal", id, "USR1"), "has no running task")
}

// TestForwardedPortSurvivesLoadAndDisconnect checks that llmos forward serves 100 concurrent connections,
// accepts new ones after the cluster is reachable again, and exits when the job ends.
func TestForwardedPortSurvivesLoadAndDisconnect(t *testing.T) {
	slow(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's server is written in Python, and there is none")
	}
	d := sit(t, 1, "none")
	job := d.job("served", 1, 0)
	job.Roles[0].Command, job.Roles[0].Ports = []string{"python3", "-c", server}, []string{"http"}
	id := d.submit(job)
	d.seeRunning(id)
	w := lay(t, "127.0.0.1:0", d.c.ServerAddrs())
	f := d.open("forward", id, "0:"+d.ask(id, "LLMOS_PORT_HTTP"), "--server", w.l.Addr().String())
	f.until(" to port ")
	address := regexp.MustCompile(`http://([0-9.:]+)`).FindStringSubmatch(f.seen)[1]
	waitFor(t, "the task to listen", func() bool { return answers(address, 1) })
	if !answers(address, 100) {
		t.Error("of 100 connections at a time not all were answered")
	}
	w.cut()
	go answers(address, 1) // a request arrives during the outage
	f.until("lost the connection to the cluster")
	lay(t, w.l.Addr().String(), d.c.ServerAddrs())
	f.until("reconnected to the cluster")
	if !answers(address, 1) {
		t.Error("a connection after the cut was not answered")
	}
	llmos(t, d.c, "stop", id)
	f.until(id + " has finished")
	_, _ = io.Copy(io.Discard, f.tty)
	if _ = f.cmd.Wait(); f.cmd.ProcessState.ExitCode() != 1 {
		t.Errorf("it ended with %v", f.cmd.ProcessState)
	}
}

// answers opens n connections at the same time, and reports whether each one gets a response.
func answers(address string, n int) bool {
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
		if said, _ := io.ReadAll(c); !strings.Contains(string(said), "hello from rank 0") {
			return false
		}
	}
	return true
}

// TestSSHAndSCPReachTask uses the OpenSSH clients to run commands in a task and to copy files in
// both directions.
func TestSSHAndSCPReachTask(t *testing.T) {
	slow(t)
	for _, client := range []string{"ssh", "scp"} {
		if _, err := exec.LookPath(client); err != nil {
			t.Skip(err)
		}
	}
	d := sit(t, 1, "none")
	id := d.submit(d.job("entered", 1, 0))
	d.seeRunning(id)
	config := filepath.Join(d.dir, "config")
	if err := os.WriteFile(config, []byte(llmos(t, d.c, "ssh-config", "--client-dir", d.c.ClientDir()).out), 0o600); err != nil {
		t.Fatal(err)
	}
	host := id + ".0.llmos"
	cmd := exec.CommandContext(d.ctx, "ssh", "-F", config, host, `cat; echo "rank $RANK" >&2; exit 5`)
	cmd.Stdin = strings.NewReader("typed")
	var stderr strings.Builder // SSH does not preserve the order between the two streams
	cmd.Stderr = &stderr
	if out, _ := cmd.Output(); cmd.ProcessState.ExitCode() != 5 || string(out) != "typed" || stderr.String() != "rank 0\n" {
		t.Errorf("%v: stdout %q, stderr %q", cmd.ProcessState, out, stderr.String())
	}
	cmd = exec.CommandContext(d.ctx, "ssh", "-F", config, host, `set -o pipefail; [[ $# = 0 ]] && echo rank{0,1} 'a  "b"'`)
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "rank0 rank1 a  \"b\"\n" {
		t.Errorf("bash command: %v: %s", err, out)
	}
	for _, way := range [][2]string{{config, host + ":copied"}, {host + ":copied", config + ".back"}} {
		if said, err := exec.CommandContext(d.ctx, "scp", "-q", "-F", config, way[0], way[1]).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", way, err, said)
		}
	}
	// The manual states that scp resolves ~/ to the working directory. -s selects SFTP, which is the
	// default since OpenSSH 9.0.
	if out, err := exec.CommandContext(d.ctx, "scp", "-q", "-s", "-F", config, config, host+":~/tilde").CombinedOutput(); err != nil {
		t.Errorf("scp to ~/: %v: %s", err, out)
	}
	if out, err := exec.CommandContext(d.ctx, "ssh", "-F", config, host, "cmp copied tilde").CombinedOutput(); err != nil {
		t.Errorf("scp to ~/ did not write to the working directory: %v: %s", err, out)
	}
	sent, _ := os.ReadFile(config)
	if back, err := os.ReadFile(config + ".back"); err != nil || string(back) != string(sent) {
		t.Errorf("what came back is another file: %v", err)
	}
}
