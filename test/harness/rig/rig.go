// Package rig runs llmos clusters as real processes on the local machine, for the demo, benchmarks,
// chaos test and end-to-end tests. It starts processes, injects faults and inspects what the
// processes leave behind. It controls the processes through the command line and the API.
package rig

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"llmos/test/harness/wait"
)

const (
	startTimeout = time.Minute
	logTailBytes = 4 << 10 // log bytes to include in an error; enough for a complete panic
)

// Config describes the cluster to start.
type Config struct {
	Bin             string // directory of the binaries
	Dir             string // working directory for data, logs and client credentials
	Servers         int
	Agents          int
	Devices         string   // value of `llmos agent --devices` for each agent
	Timing          string   // value of `--timing` for servers and agents; empty for the default
	ExtraServerArgs []string // extra flags for every server

	ServerArgs   func(i int) []string // extra flags for server i; if nil, the gateway is disabled
	AgentArgs    func(i int) []string // extra flags for agent i; may be nil
	AgentPrefix  []string             // a command that runs each agent, such as env
	NoSharedDir  bool                 // start the agents without --shared-dir
	CopyBinaries bool                 // each process runs its own copy of the binary, as ReplaceBinary requires
	// Host returns the command prefix and IP address for process i of a kind ("server" or "agent").
	// If Host is nil, processes have no prefix and use 127.0.0.1.
	Host func(kind string, i int) (prefix []string, ip string)
}

// Cluster is a running set of server and agent processes.
type Cluster struct {
	Config
	Servers []*Process
	Agents  []*Process

	admin            adminCredentials
	portReservations []io.Closer // reservations of task port blocks
}

// Process is an llmos server or agent process that can be killed and restarted.
type Process struct {
	Name    string
	Kind    string
	Addr    string // host:port
	DataDir string
	LogFile string
	program string // path of the binary

	prefix         []string // command prefix, such as nsenter
	argv           []string
	firstStartArgs []string // bootstrap or join arguments, passed until the process has an identity
	mu             sync.Mutex
	cmd            *exec.Cmd
	done           chan struct{}
}

// LLMOS returns the path of the llmos binary.
func (c Config) LLMOS() string { return filepath.Join(c.Bin, "llmos") }

// ClientDir returns the directory of the administrator's credentials.
func (c Config) ClientDir() string { return filepath.Join(c.Dir, "client") }

// SharedDir returns the directory that all agents share.
func (c Config) SharedDir() string { return filepath.Join(c.Dir, "shared") }

// Start starts a cluster and waits until every server is a voter and every agent is ready. The
// first server bootstraps the cluster, and the other processes join with tokens.
func Start(ctx context.Context, cfg Config) (*Cluster, error) {
	if err := os.MkdirAll(cfg.SharedDir(), 0o755); err != nil {
		return nil, err
	}
	c := &Cluster{Config: cfg}
	if err := c.start(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*startTimeout)
	defer cancel()
	for i := range c.Config.Servers {
		p, err := c.AddServer(ctx, i)
		if err != nil {
			return err
		}
		c.Servers = append(c.Servers, p)
		if i == 0 {
			if err := c.WaitLeader(ctx); err != nil {
				return fmt.Errorf("first server: %w%s", err, p.logExcerpt())
			}
		}
	}
	for i := range c.Config.Agents {
		if _, err := c.AddAgent(ctx, i); err != nil {
			return err
		}
	}
	return c.WaitReady(ctx)
}

// serverProcess returns the unstarted process of server i.
func (c *Cluster) serverProcess(i int) (*Process, error) {
	p, err := c.newProcess("server", i)
	if err != nil {
		return nil, err
	}
	p.argv = append(p.argv, "--client-dir", c.ClientDir())
	if c.Timing != "" {
		p.argv = append(p.argv, "--timing", c.Timing)
	}
	p.argv = append(p.argv, c.ExtraServerArgs...)
	if c.ServerArgs != nil {
		p.argv = append(p.argv, c.ServerArgs(i)...)
	} else {
		p.argv = append(p.argv, "--gateway", "none") // leave the default port to tests of documented commands
	}
	return p, nil
}

// AddServer starts server i. Server 0 bootstraps the cluster, and other servers join with a new
// token.
func (c *Cluster) AddServer(ctx context.Context, i int) (*Process, error) {
	p, err := c.serverProcess(i)
	if err != nil {
		return nil, err
	}
	if i == 0 {
		p.firstStartArgs = []string{"--bootstrap"}
		return p, p.Start()
	}
	token, err := c.Token(ctx, "server")
	if err != nil {
		return nil, err
	}
	p.firstStartArgs = []string{"--join", c.Servers[0].Addr, "--token", token}
	return p, p.Start()
}

// AddAgent starts agent i, which joins with a new token. It appends the agent to c.Agents, so that
// Close stops the agent.
func (c *Cluster) AddAgent(ctx context.Context, i int) (*Process, error) {
	p, err := c.NewAgent(i)
	if err != nil {
		return nil, err
	}
	token, err := c.Token(ctx, "agent")
	if err != nil {
		return nil, err
	}
	p.argv, p.firstStartArgs = append(p.argv, "--join", c.ServerAddrs()), []string{"--token", token}
	c.Agents = append(c.Agents, p)
	return p, p.Start()
}

// NewAgent returns agent i without starting it. The agent has neither --join nor --token.
func (c *Cluster) NewAgent(i int) (*Process, error) {
	p, err := c.newProcess("agent", i)
	if err != nil {
		return nil, err
	}
	p.prefix = slices.Concat(p.prefix, c.AgentPrefix)
	p.argv = append(p.argv, "--name", p.Name, "--port-range", c.taskPortRange(i))
	if !c.NoSharedDir {
		p.argv = append(p.argv, "--shared-dir", c.SharedDir())
	}
	if c.AgentArgs != nil {
		p.argv = append(p.argv, c.AgentArgs(i)...)
	}
	if c.Timing != "" {
		p.argv = append(p.argv, "--timing", c.Timing)
	}
	if c.Devices != "" {
		p.argv = append(p.argv, "--devices", c.Devices)
	}
	return p, nil
}

func (c *Cluster) newProcess(kind string, i int) (*Process, error) {
	name := fmt.Sprintf("%s%d", kind, i+1)
	prefix, ip := []string(nil), "127.0.0.1"
	if c.Host != nil {
		prefix, ip = c.Host(kind, i)
	}
	port := 7300
	if c.Host == nil {
		var err error
		if port, err = FreePort(); err != nil {
			return nil, err
		}
	}
	addr := net.JoinHostPort(ip, fmt.Sprint(port))
	p := &Process{Name: name, Kind: kind, Addr: addr, DataDir: filepath.Join(c.Dir, name),
		LogFile: filepath.Join(c.Dir, name+".log"), program: c.LLMOS()}
	if c.CopyBinaries {
		p.program = filepath.Join(c.Dir, name+".llmos")
		if err := p.ReplaceBinary(c.LLMOS()); err != nil {
			return nil, err
		}
	}
	p.prefix, p.argv = prefix, []string{p.program, kind, "--data-dir", p.DataDir, "--listen", addr}
	return p, nil
}

// ReplaceBinary atomically replaces the process's binary with program, as a package manager does.
// The running process is unaffected, and the next Start uses the new binary.
func (p *Process) ReplaceBinary(program string) error {
	b, err := os.ReadFile(program)
	if err != nil {
		return err
	}
	// A parallel test must not fork during the write. Its child would inherit the open file, and
	// starting the binary would fail with ETXTBSY.
	syscall.ForkLock.RLock()
	err = os.WriteFile(p.program+".new", b, 0o755)
	syscall.ForkLock.RUnlock()
	if err != nil {
		return err
	}
	return os.Rename(p.program+".new", p.program)
}

// ServerAddrs returns the server addresses, separated by commas.
func (c *Cluster) ServerAddrs() string {
	addrs := make([]string, len(c.Servers))
	for i, s := range c.Servers {
		addrs[i] = s.Addr
	}
	return strings.Join(addrs, ",")
}

// Command returns an llmos CLI command that uses the administrator's credentials.
func (c *Cluster) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.LLMOS(), args...)
	cmd.Env = append(os.Environ(), "LLMOS_CLIENT_DIR="+c.ClientDir())
	return cmd
}

// Run runs an llmos CLI command and returns its standard output. An error includes the command's
// standard error.
func (c *Cluster) Run(ctx context.Context, args ...string) (string, error) {
	cmd := c.Command(ctx, args...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("llmos %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(errs.String()))
	}
	return out.String(), nil
}

// Token creates a join token for role. It retries until ctx is done, for example while there is no
// leader.
func (c *Cluster) Token(ctx context.Context, role string) (string, error) {
	args := []string{"token", "create", "--quiet", "--role", role}
	if role == "admin" {
		args = append(args, "--for", "another-admin")
	}
	var token string
	err := wait.Poll(ctx, func() error {
		out, err := c.Run(ctx, args...)
		token = strings.TrimSpace(out)
		return err
	})
	return token, err
}

// Start starts the process. Bootstrap and join arguments are passed only while the data directory
// has no identity.
func (p *Process) Start() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	argv := slices.Concat(p.prefix, p.argv)
	if _, err := os.Stat(filepath.Join(p.DataDir, "identity.json")); err != nil {
		argv = append(argv, p.firstStartArgs...)
	}
	log, err := os.OpenFile(p.LogFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	if os.Geteuid() != 0 { // an agent without root otherwise runs only the jobs of cluster operators
		cmd.Env = append([]string{"LLMOS_TRUST_QUEUE=/"}, os.Environ()...)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", p.Name, err)
	}
	done := make(chan struct{})
	p.cmd, p.done = cmd, done
	go func() { _ = cmd.Wait(); close(done) }()
	return nil
}

// Pid returns the process ID, or 0 if the process is not running.
func (p *Process) Pid() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd == nil {
		return 0
	}
	select {
	case <-p.done:
		return 0
	default:
		return p.cmd.Process.Pid
	}
}

// LogTail returns the end of the process's log.
func (p *Process) LogTail() string {
	log, err := os.ReadFile(p.LogFile)
	if err != nil {
		return err.Error()
	}
	return string(log[max(0, len(log)-logTailBytes):])
}

// Signal sends sig to the running process.
func (p *Process) Signal(sig syscall.Signal) error {
	pid := p.Pid()
	if pid == 0 {
		return fmt.Errorf("cannot signal %s: the process is not running", p.Name)
	}
	return syscall.Kill(pid, sig)
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() {
	if p.Signal(syscall.SIGKILL) == nil {
		<-p.done
	}
}

// Stop sends SIGTERM and waits for the process to exit. It kills the process after grace.
func (p *Process) Stop(grace time.Duration) {
	if p.Signal(syscall.SIGTERM) != nil {
		return
	}
	select {
	case <-p.done:
	case <-time.After(grace):
		p.Kill()
	}
}

// WaitExit waits for the process to exit and returns the exit code. It returns false on timeout.
func (p *Process) WaitExit(timeout time.Duration) (code int, ended bool) {
	p.mu.Lock()
	cmd, done := p.cmd, p.done
	p.mu.Unlock()
	select {
	case <-done:
		return cmd.ProcessState.ExitCode(), true
	case <-time.After(timeout):
		return 0, false
	}
}

// logExcerpt returns the log's path and last lines, formatted for an error message.
func (p *Process) logExcerpt() string {
	b, err := os.ReadFile(p.LogFile)
	if err != nil {
		return ""
	}
	if len(b) > 2000 {
		b = b[len(b)-2000:]
	}
	return "\n--- " + p.LogFile + "\n" + string(b)
}

// Close kills all agents with their tasks, and then all servers.
func (c *Cluster) Close() {
	for _, a := range c.Agents {
		a.KillHost()
	}
	for _, s := range c.Servers {
		s.Kill()
	}
	for _, held := range c.portReservations {
		_ = held.Close() // fails harmlessly if Close is called twice
	}
}
