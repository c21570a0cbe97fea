package operate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/test/harness/raftlock"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/test/manual"
)

// testbed simulates the hosts that the manual pages use, keyed by their addresses in the manual. It
// also acts as systemd for all of them.
type testbed struct {
	t          *testing.T
	dir        string
	bin        string // directory of the built binaries
	hosts      map[string]*host
	toTest     *strings.Replacer // maps the manual's addresses and names to the test's
	toManual   *strings.Replacer
	transcript []string   // every command block that ran, with its output
	firstTask  string     // process of the task that must survive every step
	mu         sync.Mutex // held by the test or by a fake systemctl call while it changes hosts
}

// host is a simulated machine. It has a loopback address, and a directory that acts as its file
// system.
type host struct {
	testbed  *testbed
	addr     string // the host's address in the manual
	dir      string
	services map[string]*service
}

// service is a running process of a simulated systemd unit.
type service struct {
	cmd  *exec.Cmd
	done chan struct{}
}

// hostPaths lists the paths in the manual that each host has its own copy of. The paths in
// sharedPaths are common to all hosts.
var (
	hostPaths   = []string{"/var/lib/llmos"}
	sharedPaths = []string{"/mnt/safe", "/mnt/vault"}
	pathPattern = regexp.MustCompile(`(?:^|[\s=>"])(/[a-z][\w./-]*)`)
)

// tokenFlags maps each token file and token variable of the pages to the flags of
// `llmos token create`.
var tokenFlags = map[string]string{"server.token": "--role server", "agent.token": "--role agent", "$USER_TOKEN": "--for ann"}

func newTestbed(t *testing.T, root string) *testbed {
	t.Helper()
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	raftlock.Acquire(t)
	tb := &testbed{t: t, dir: t.TempDir(), bin: bin, hosts: map[string]*host{}}
	net := fmt.Sprintf("127.%d.%d.", 8+os.Getpid()/250%200, os.Getpid()%250) // Each process has its own subnet, so that concurrent runs do not collide.
	self, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	names := []string{"10.0.0.", net, "--user " + taskUser, "--user " + self.Username} // the test creates no Unix users
	for _, s := range sharedPaths {
		if err := os.MkdirAll(tb.dir+s, 0o700); err != nil {
			t.Fatal(err)
		}
		names = append(names, s, tb.dir+s)
	}
	tb.toTest, tb.toManual = strings.NewReplacer(names...), strings.NewReplacer(net, "10.0.0.")
	tb.serveSystemctl()
	t.Cleanup(func() {
		tb.mu.Lock()
		defer tb.mu.Unlock()
		if t.Failed() || testing.Verbose() { // The commands are logged last, so that a truncated log still shows the failure.
			t.Logf("commands and their output:\n%s", strings.Join(tb.transcript, ""))
		}
		for _, h := range tb.hosts {
			h.killAllProcesses()
			if t.Failed() {
				h.logServiceOutput()
			}
		}
	})
	return tb
}

// host returns the host with the given address, and creates it on first use.
func (tb *testbed) host(addr string) *host {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	if tb.hosts[addr] == nil {
		h := &host{testbed: tb, addr: addr, dir: filepath.Join(tb.dir, addr), services: map[string]*service{}}
		if err := h.createFiles(); err != nil {
			tb.t.Fatal(err)
		}
		tb.hosts[addr] = h
	}
	return tb.hosts[addr]
}

// installOnHost installs the package on a host for which the pages show no installation command.
func (tb *testbed) installOnHost(addr string) {
	tb.host(addr).runBlock(manual.Block{Text: "dpkg -i llmos_VERSION_amd64.deb\n"})
}

// destroyHost simulates the permanent loss of a host by killing its processes and deleting its
// files.
func (tb *testbed) destroyHost(addr string) {
	h := tb.host(addr)
	for _, s := range h.services {
		_ = s.cmd.Process.Kill()
		<-s.done
	}
	if err := os.RemoveAll(filepath.Join(h.dir, "var")); err != nil {
		tb.t.Fatal(err)
	}
}

// waitForVoters waits until every server is a voter. Only then does the cluster keep quorum when
// one of three servers fails.
func (tb *testbed) waitForVoters() {
	wait.For(tb.t, "three servers that vote", func() bool { return !strings.Contains(tb.host("10.0.0.1").llmos("status"), " learner ") })
}

// environ returns the environment for a host's processes. It excludes the llmos settings and the
// home directory of the user who runs the test.
func (h *host) environ(more ...string) []string {
	kept := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "LLMOS_") })
	return append(append(kept, "HOME="+filepath.Join(h.dir, "root"), "XDG_CONFIG_HOME=", "XDG_DATA_HOME=",
		"LLMOS_GATEWAY=none"), more...) // leave the default gateway port free for other tests
}

// runBlock runs a code block in a shell on the host, and returns its output.
func (h *host) runBlock(b manual.Block) (blockOutput string) {
	t := h.testbed.t
	t.Helper()
	text := h.testbed.toTest.Replace(b.Text)
	for _, p := range hostPaths {
		text = strings.ReplaceAll(text, p, h.dir+p)
	}
	env := []string{"PATH=" + filepath.Join(h.dir, "path"), pathVariable + "=" + os.Getenv("PATH"), hostVariable + "=" + h.addr, dirVariable + "=" + h.dir,
		socketVariable + "=" + filepath.Join(h.testbed.dir, "s")}
	for name, flags := range tokenFlags {
		if !strings.Contains(text, name) {
			continue
		}
		token := h.testbed.host("10.0.0.1").llmos(strings.Fields("token create --quiet " + flags)...)
		if variable, ok := strings.CutPrefix(name, "$"); ok {
			env = append(env, variable+"="+strings.TrimSpace(token))
			continue
		}
		file := filepath.Join(h.dir, "root", name)
		if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
		text = strings.ReplaceAll(text, name, file)
	}
	ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/bin/sh", "-e", "-c", text)
	cmd.Dir, cmd.Env = filepath.Join(h.dir, "root"), h.environ(env...)
	out, err := cmd.CombinedOutput()
	output := h.testbed.toManual.Replace(string(out))
	h.testbed.transcript = append(h.testbed.transcript, fmt.Sprintf("%s, at %s:\n%s%s", b.Position(), h.addr, b.Text, output))
	if err != nil {
		hint := ""
		if strings.Contains(output, "not found") {
			hint = ". If the simulated hosts lack a command, add a fake or an entry in tools in test/e2e/operate/fake_commands_test.go"
		}
		t.Fatalf("%s: the commands on host %s failed with %v%s:\n%s", b.Position(), h.addr, err, hint, output)
	}
	return output
}

// llmos runs an llmos command as the administrator. It retries until the command succeeds, because
// the cluster may briefly have no leader.
func (h *host) llmos(args ...string) string {
	t := h.testbed.t
	t.Helper()
	out := ""
	wait.For(h.testbed.t, "llmos "+strings.Join(args, " "), func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, filepath.Join(h.testbed.bin, "llmos"), args...)
		cmd.Env = h.environ()
		output, err := cmd.Output()
		if exitErr := new(exec.ExitError); errors.As(err, &exitErr) {
			t.Logf("llmos %s: %v: %s", strings.Join(args, " "), err, exitErr.Stderr)
		}
		out = string(output)
		return err == nil
	})
	return out
}

// checkJobsRun checks that the cluster can run a new job, and that the first job's task is still
// running.
func (h *host) checkJobsRun(section string) {
	h.testbed.t.Helper()
	name := strings.Trim(regexp.MustCompile(`[^a-z0-9]+`).ReplaceAllString(strings.ToLower(section), "-"), "-")
	h.llmos("run", "--wait", "--cpu", "100m", "--memory", "64Mi", "--name", "after-"+name, "--", "true")
	if h.testbed.firstTask == "" {
		h.llmos("run", "--cpu", "100m", "--memory", "64Mi", "--name", "first", "--", "sh", "-c", "echo process $$; exec sleep 100000")
	}
	process := ""
	wait.For(h.testbed.t, "the first job's log", func() bool { process = h.llmos("logs", "first"); return process != "" })
	if h.testbed.firstTask == "" {
		h.testbed.firstTask = process
	}
	if process != h.testbed.firstTask || !strings.Contains(h.llmos("ps"), "first") {
		h.testbed.t.Errorf("after section %q, llmos logs first printed %q, want %q from the original process", section, process, h.testbed.firstTask)
	}
}

// serveSystemctl serves the requests of the fake systemctl command on a Unix socket.
func (tb *testbed) serveSystemctl() {
	tb.t.Helper()
	l, err := net.Listen("unix", filepath.Join(tb.dir, "s"))
	if err != nil {
		tb.t.Fatal(err)
	}
	answer := func(w http.ResponseWriter, req *http.Request) {
		var args []string
		err := json.NewDecoder(req.Body).Decode(&args)
		tb.mu.Lock()
		defer tb.mu.Unlock()
		if err == nil {
			err = tb.hosts[req.URL.Query().Get("host")].systemctl(args)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
		}
	}
	served := make(chan struct{})
	s := &http.Server{Handler: http.HandlerFunc(answer)}
	go func() { defer close(served); _ = s.Serve(l) }()
	tb.t.Cleanup(func() { _ = s.Close(); <-served })
}

// systemctl simulates a systemctl command on the host's units.
func (h *host) systemctl(args []string) error {
	verb, rest := args[0], slices.DeleteFunc(slices.Clone(args[1:]), func(a string) bool { return strings.HasPrefix(a, "--") })
	if verb == "daemon-reload" {
		return nil
	}
	if len(rest) != 1 {
		return fmt.Errorf("systemctl %s names %d units, and the test's knows one at a time", verb, len(rest))
	}
	name := strings.TrimSuffix(rest[0], ".service")
	switch {
	case verb == "is-active" && !h.isActive(name):
		return errors.New("inactive")
	case verb == "is-active", verb == "is-enabled", verb == "enable" && !slices.Contains(args, "--now"):
		return nil
	case verb == "enable", verb == "start", verb == "restart":
		if verb == "restart" {
			h.stop(name)
		}
		return h.start(name)
	case verb == "stop", verb == "disable":
		h.stop(name)
		return nil
	}
	return fmt.Errorf("the test's systemctl has no %s: add it to systemctl in test/e2e/operate/testbed_test.go", verb)
}

func (h *host) isActive(name string) bool {
	s := h.services[name]
	if s == nil {
		return false
	}
	select {
	case <-s.done:
		return false
	default:
		return true
	}
}

func (h *host) stop(name string) {
	if h.isActive(name) {
		_ = h.services[name].cmd.Process.Signal(syscall.SIGTERM)
		<-h.services[name].done
	}
}

// start starts a unit and waits for its readiness notification, as systemd does for Type=notify.
func (h *host) start(name string) error {
	if h.isActive(name) {
		return nil
	}
	unit, err := os.ReadFile(filepath.Join(h.dir, "etc/systemd/system", name+".service"))
	if err != nil {
		return fmt.Errorf("%s is not installed: %w", name, err)
	}
	_, line, _ := strings.Cut(string(unit), "\nExecStart=")
	line, _, _ = strings.Cut(line, "\n")
	argv := strings.Fields(line)
	socket := filepath.Join(h.dir, "ready")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		return err
	}
	defer os.Remove(socket)
	defer l.Close()
	log, err := os.OpenFile(h.log(name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = h.environ(daemonutil.NotifySocketEnvVar+"="+socket), log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	s := &service{cmd: cmd, done: make(chan struct{})}
	h.services[name] = s
	go func() { _ = cmd.Wait(); close(s.done); _ = l.Close() }()
	word := make([]byte, 256)
	for {
		n, err := l.Read(word)
		if err != nil {
			return fmt.Errorf("%s ended before it was ready", name)
		}
		if strings.Contains(string(word[:n]), "READY=1") {
			return nil
		}
	}
}

func (h *host) log(name string) string { return filepath.Join(h.dir, name+".log") }

// killAllProcesses kills all of the host's processes, including tasks.
func (h *host) killAllProcesses() {
	for _, s := range h.services {
		_ = s.cmd.Process.Kill()
		<-s.done
	}
	(&rig.Process{DataDir: filepath.Join(h.dir, "var/lib/llmos/agent")}).KillHost()
}

// logServiceOutput logs the end of the output of each of the host's services.
func (h *host) logServiceOutput() {
	for name := range h.services {
		text, _ := os.ReadFile(h.log(name)) // a missing file means that there was no output
		h.testbed.t.Logf("end of the log of %s on host %s:\n%s", name, h.addr, text[max(0, len(text)-3000):])
	}
}
