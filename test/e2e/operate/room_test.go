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
	"time"

	"llmos/cmd/llmos/daemonutil"
	"llmos/test/manual"
	"llmos/test/rig"
)

const (
	patience  = 3 * time.Minute // timeout for each wait; generous because test machines are shared
	lookEvery = 100 * time.Millisecond
)

// room simulates the hosts that the manual pages use, keyed by their addresses in the manual. It
// also acts as systemd for all of them.
type room struct {
	t     *testing.T
	dir   string
	bin   string // directory of the built binaries
	hosts map[string]*host
	names *strings.Replacer // maps the manual's addresses and names to the test's
	back  *strings.Replacer
	typed []string   // every command block that ran, with its output
	first string     // process of the task that must survive every step
	turn  sync.Mutex // held by the test or by a fake systemctl call while it changes hosts
}

// host is a simulated machine. It has a loopback address, and a directory that acts as its file
// system.
type host struct {
	room     *room
	addr     string // the host's address in the manual
	dir      string
	services map[string]*service
}

// service is a running process of a simulated systemd unit.
type service struct {
	cmd  *exec.Cmd
	done chan struct{}
}

// places lists the paths in the manual that each host has its own copy of. The paths in shared are
// common to all hosts.
var (
	places = []string{"/var/lib/llmos"}
	shared = []string{"/mnt/safe", "/mnt/vault"}
	path   = regexp.MustCompile(`(?:^|[\s=>"])(/[a-z][\w./-]*)`)
)

// tokenFlags maps each token file and token variable of the pages to the flags of
// `llmos token create`.
var tokenFlags = map[string]string{"server.token": "--role server", "agent.token": "--role agent", "$USER_TOKEN": "--for ann"}

func newRoom(t *testing.T, root string) *room {
	t.Helper()
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	r := &room{t: t, dir: t.TempDir(), bin: bin, hosts: map[string]*host{}}
	net := fmt.Sprintf("127.%d.%d.", 8+os.Getpid()/250%200, os.Getpid()%250) // Each process has its own subnet, so that concurrent runs do not collide.
	self, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	names := []string{"10.0.0.", net, "--user " + taskUser, "--user " + self.Username} // the test creates no Unix users
	for _, s := range shared {
		if err := os.MkdirAll(r.dir+s, 0o700); err != nil {
			t.Fatal(err)
		}
		names = append(names, s, r.dir+s)
	}
	r.names, r.back = strings.NewReplacer(names...), strings.NewReplacer(net, "10.0.0.")
	r.listen()
	t.Cleanup(func() {
		r.turn.Lock()
		defer r.turn.Unlock()
		if t.Failed() || testing.Verbose() { // The commands are logged last, so that a truncated log still shows the failure.
			t.Logf("commands and their output:\n%s", strings.Join(r.typed, ""))
		}
		for _, h := range r.hosts {
			h.end()
			if t.Failed() {
				h.tell()
			}
		}
	})
	return r
}

// host returns the host with the given address, and creates it on first use.
func (r *room) host(addr string) *host {
	r.turn.Lock()
	defer r.turn.Unlock()
	if r.hosts[addr] == nil {
		h := &host{room: r, addr: addr, dir: filepath.Join(r.dir, addr), services: map[string]*service{}}
		if err := h.furnish(); err != nil {
			r.t.Fatal(err)
		}
		r.hosts[addr] = h
	}
	return r.hosts[addr]
}

// install installs the package on a host for which the pages show no installation command.
func (r *room) install(addr string) {
	r.host(addr).types(manual.Block{Text: "dpkg -i llmos_VERSION_amd64.deb\n"})
}

// lose simulates the permanent loss of a host by killing its processes and deleting its files.
func (r *room) lose(addr string) {
	h := r.host(addr)
	for _, s := range h.services {
		_ = s.cmd.Process.Kill()
		<-s.done
	}
	if err := os.RemoveAll(filepath.Join(h.dir, "var")); err != nil {
		r.t.Fatal(err)
	}
}

// wait polls until holds returns true, and fails the test on timeout.
func (r *room) wait(what string, holds func() bool) {
	r.t.Helper()
	deadline, look := time.NewTimer(patience), time.NewTicker(lookEvery)
	defer deadline.Stop()
	defer look.Stop()
	for !holds() {
		select {
		case <-look.C:
		case <-deadline.C:
			r.t.Fatalf("waited %s for %s", patience, what)
		}
	}
}

// allVote waits until every server is a voter. Only then does the cluster keep quorum when one of
// three servers fails.
func (r *room) allVote() {
	r.wait("three servers that vote", func() bool { return !strings.Contains(r.host("10.0.0.1").llmos("status"), " learner ") })
}

// environ returns the environment for a host's processes. It excludes the llmos settings and the
// home directory of the user who runs the test.
func (h *host) environ(more ...string) []string {
	kept := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "LLMOS_") })
	return append(append(kept, "HOME="+filepath.Join(h.dir, "root"), "XDG_CONFIG_HOME=", "XDG_DATA_HOME=",
		"LLMOS_GATEWAY=none"), more...) // leave the default gateway port free for other tests
}

// types runs a code block in a shell on the host, and returns its output.
func (h *host) types(b manual.Block) string {
	t := h.room.t
	t.Helper()
	text := h.room.names.Replace(b.Text)
	for _, p := range places {
		text = strings.ReplaceAll(text, p, h.dir+p)
	}
	env := []string{"PATH=" + filepath.Join(h.dir, "path"), pathVariable + "=" + os.Getenv("PATH"), hostVariable + "=" + h.addr, dirVariable + "=" + h.dir,
		roomVariable + "=" + filepath.Join(h.room.dir, "s")}
	for name, flags := range tokenFlags {
		if !strings.Contains(text, name) {
			continue
		}
		token := h.room.host("10.0.0.1").llmos(strings.Fields("token create --quiet " + flags)...)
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
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/bin/sh", "-e", "-c", text)
	cmd.Dir, cmd.Env = filepath.Join(h.dir, "root"), h.environ(env...)
	out, err := cmd.CombinedOutput()
	said := h.room.back.Replace(string(out))
	h.room.typed = append(h.room.typed, fmt.Sprintf("%s, at %s:\n%s%s", b.Position(), h.addr, b.Text, said))
	if err != nil {
		hint := ""
		if strings.Contains(said, "not found") {
			hint = ". A command that hosts of this test do not have gets a stand-in in test/e2e/operate/standin_test.go, or a place in tools there"
		}
		t.Fatalf("%s: at %s the commands end with %v%s:\n%s", b.Position(), h.addr, err, hint, said)
	}
	return said
}

// llmos runs an llmos command as the administrator. It retries until the command succeeds, because
// the cluster may briefly have no leader.
func (h *host) llmos(args ...string) string {
	t := h.room.t
	t.Helper()
	out := ""
	h.room.wait("llmos "+strings.Join(args, " "), func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		cmd := exec.CommandContext(ctx, filepath.Join(h.room.bin, "llmos"), args...)
		cmd.Env = h.environ()
		said, err := cmd.Output()
		if refused := new(exec.ExitError); errors.As(err, &refused) {
			t.Logf("llmos %s: %v: %s", strings.Join(args, " "), err, refused.Stderr)
		}
		out = string(said)
		return err == nil
	})
	return out
}

// works checks that the cluster can run a new job, and that the first job's task is still running.
func (h *host) works(section string) {
	h.room.t.Helper()
	name := strings.Trim(regexp.MustCompile(`[^a-z0-9]+`).ReplaceAllString(strings.ToLower(section), "-"), "-")
	h.llmos("run", "--wait", "--cpu", "100m", "--memory", "64Mi", "--name", "after-"+name, "--", "true")
	if h.room.first == "" {
		h.llmos("run", "--cpu", "100m", "--memory", "64Mi", "--name", "first", "--", "sh", "-c", "echo process $$; exec sleep 100000")
	}
	process := ""
	h.room.wait("the first job's log", func() bool { process = h.llmos("logs", "first"); return process != "" })
	if h.room.first == "" {
		h.room.first = process
	}
	if process != h.room.first || !strings.Contains(h.llmos("ps"), "first") {
		h.room.t.Errorf("after %q the first job says %q, and said %q before: it was started again", section, process, h.room.first)
	}
}

// listen serves the requests of the fake systemctl command on a Unix socket.
func (r *room) listen() {
	r.t.Helper()
	l, err := net.Listen("unix", filepath.Join(r.dir, "s"))
	if err != nil {
		r.t.Fatal(err)
	}
	answer := func(w http.ResponseWriter, req *http.Request) {
		var args []string
		err := json.NewDecoder(req.Body).Decode(&args)
		r.turn.Lock()
		defer r.turn.Unlock()
		if err == nil {
			err = r.hosts[req.URL.Query().Get("host")].systemctl(args)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
		}
	}
	served := make(chan struct{})
	s := &http.Server{Handler: http.HandlerFunc(answer)}
	go func() { defer close(served); _ = s.Serve(l) }()
	r.t.Cleanup(func() { _ = s.Close(); <-served })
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
	case verb == "is-active" && !h.runs(name):
		return errors.New("inactive")
	case verb == "is-active", verb == "enable" && !slices.Contains(args, "--now"):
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
	return fmt.Errorf("the test's systemctl has no %s: add it to systemctl in test/e2e/operate/room_test.go", verb)
}

func (h *host) runs(name string) bool {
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
	if h.runs(name) {
		_ = h.services[name].cmd.Process.Signal(syscall.SIGTERM)
		<-h.services[name].done
	}
}

// start starts a unit and waits for its readiness notification, as systemd does for Type=notify.
func (h *host) start(name string) error {
	if h.runs(name) {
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

// end kills all of the host's processes, including tasks.
func (h *host) end() {
	for _, s := range h.services {
		_ = s.cmd.Process.Kill()
		<-s.done
	}
	(&rig.Process{DataDir: filepath.Join(h.dir, "var/lib/llmos/agent")}).KillHost()
}

// tell logs the end of the output of each of the host's services.
func (h *host) tell() {
	for name := range h.services {
		text, _ := os.ReadFile(h.log(name)) // a missing file means that there was no output
		h.room.t.Logf("%s at %s said last:\n%s", name, h.addr, text[max(0, len(text)-3000):])
	}
}
