package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file runs the phases of a setup.

const (
	copyTimeout = 30 * time.Minute // ssh detects a dead connection much earlier
	// scriptSlack is the time for a script's work other than waiting for the lock and the daemon.
	scriptSlack = time.Minute
)

// Runner performs one setup.
type Runner struct {
	Options
	SSH      *SSH
	Parallel int           // the number of hosts to work on at once
	Timeout  time.Duration // for a daemon to start, and again to become healthy
	DryRun   bool
	// Print and Warn print one line each. The Runner makes one call at a time.
	Print, Warn func(line string)
	// LogIn is called before the first daemon joins, so that a failed setup also leaves a login.
	LogIn func(ctx context.Context, c Cluster) error

	printMu     sync.Mutex
	serverHosts []*Host // the hosts on which the Runner calls the API
	status      *pb.ClusterStatus
}

// Run sets up the targets. It returns an empty Cluster for a dry run.
func (r *Runner) Run(ctx context.Context, targets []Target) (Cluster, error) {
	for first := true; ; first = false {
		p, err := r.plan(ctx, targets)
		if err != nil {
			return Cluster{}, err
		}
		if p.Partial && !first {
			return Cluster{}, unavailablef("the servers stopped again after their start").Hint("to see the cause, run on a server host: journalctl -u llmos-server")
		}
		for _, warning := range p.Warnings {
			r.Warn(warning)
		}
		if len(p.Steps) == 0 {
			r.Print("all hosts are up to date")
		}
		if r.DryRun {
			for _, s := range p.Steps {
				r.Print(s.String())
			}
			if p.Partial {
				r.Warn("the cluster has no leader, so the remaining steps are known only after the servers have started")
			}
			return Cluster{}, nil
		}
		if err := r.stage(ctx, p); err != nil {
			return Cluster{}, err
		}
		if err := r.apply(ctx, p); err != nil {
			return Cluster{}, err
		}
		err = r.poll(ctx, func(ctx context.Context) (err error) {
			r.status, err = r.readStatus(ctx)
			return err
		})
		if err != nil {
			return Cluster{}, err
		}
		if !p.Partial {
			return r.cluster(), nil
		}
	}
}

func (r *Runner) printf(format string, args ...any) {
	r.printMu.Lock()
	defer r.printMu.Unlock()
	r.Print(fmt.Sprintf(format, args...))
}

// forEach calls do for 0 to n-1, with at most r.Parallel calls at once.
func (r *Runner) forEach(n int, do func(i int)) {
	var wg sync.WaitGroup
	slots := make(chan struct{}, r.Parallel)
	for i := range n {
		slots <- struct{}{}
		wg.Go(func() {
			do(i)
			<-slots
		})
	}
	wg.Wait()
}

// runLocked runs a script whose first argument is the timeout in seconds; see scripts/common.sh.
func (r *Runner) runLocked(ctx context.Context, t Target, script string, input io.Reader, args ...string) (string, error) {
	limit := 2*r.Timeout + scriptSlack
	if script == "stage" {
		limit += copyTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return r.SSH.run(ctx, t, script, input, append([]string{strconv.Itoa(int(r.Timeout.Seconds()))}, args...)...)
}

// plan inspects the hosts and the cluster, and returns the plan.
func (r *Runner) plan(ctx context.Context, targets []Target) (*Plan, error) {
	hosts := make([]*Host, len(targets))
	r.forEach(len(targets), func(i int) {
		out, err := r.runLocked(ctx, targets[i], "inspect", nil)
		hosts[i] = parseFacts(targets[i], out, time.Now())
		hosts[i].Err = err
	})
	r.status, r.serverHosts = nil, slices.DeleteFunc(slices.Clone(hosts), func(h *Host) bool { return !h.server.running() })
	var statusErr error
	if len(r.serverHosts) > 0 {
		r.status, statusErr = r.readStatus(ctx)
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return makePlan(hosts, r.status, statusErr, r.Options)
}

// stage copies the binary to each host that has a step, and checks the binary and the settings
// there. If a check fails, stage deletes the copies.
func (r *Runner) stage(ctx context.Context, p *Plan) error {
	hosts := slices.DeleteFunc(slices.Clone(p.hosts), func(h *Host) bool {
		return !slices.ContainsFunc(p.Steps, func(s Step) bool { return s.Host == h })
	})
	errs := make([]error, len(hosts))
	r.forEach(len(hosts), func(i int) { errs[i] = r.stageHost(ctx, p, hosts[i]) })
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	var problems Problems
	for i, err := range errs {
		if err != nil {
			problems = append(problems, Problem{hosts[i].Name, err})
		}
	}
	if len(problems) == 0 {
		return nil
	}
	r.forEach(len(hosts), func(i int) {
		_, _ = r.runLocked(ctx, hosts[i].Target, "unstage", nil) // the next run overwrites a remaining copy
	})
	return problems
}

func (r *Runner) stageHost(ctx context.Context, p *Plan, h *Host) error {
	b := binaryFor(r.Binaries, h.arch)
	var serverFlags, agentFlags string
	for _, s := range p.Steps {
		if s.Host == h && s.address.IsValid() && s.kind == server {
			serverFlags = quote(r.ServerFlags...)
		} else if s.Host == h && s.address.IsValid() {
			agentFlags = quote(r.AgentFlags...)
		}
	}
	check := func(content io.Reader) error {
		out, err := r.runLocked(ctx, h.Target, "stage", content, b.sum, serverFlags, agentFlags)
		if err != nil {
			return err
		}
		version := parseFields(out)["version"]
		if err := p.checkVersion(h, version, r.AllowDowngrade); err != nil {
			return err
		}
		h.binaryVersion = version
		return nil
	}
	if h.binarySum == b.sum {
		return check(nil)
	}
	r.printf("%s: copy the binary", h.Name)
	return b.read(check)
}

// apply performs the steps one at a time, and stops at the first failure. New agents, which are the
// last steps, join in parallel.
func (r *Runner) apply(ctx context.Context, p *Plan) error {
	logIn := sync.OnceFunc(func() {
		_ = r.LogIn(ctx, r.cluster()) // the caller logs in again after the run, and reports the error
	})
	steps := p.Steps
	for ; len(steps) > 0; steps = steps[1:] {
		if steps[0].action == join {
			if logIn(); steps[0].kind == agent {
				break
			}
		}
		if err := r.applyStep(ctx, p, steps[0]); err != nil {
			return err
		}
	}
	var failed atomic.Bool
	errs := make([]error, len(steps))
	r.forEach(len(steps), func(i int) {
		if !failed.Load() {
			if errs[i] = r.applyStep(ctx, p, steps[i]); errs[i] != nil {
				failed.Store(true)
			}
		}
	})
	if errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil }); len(errs) == 0 {
		return nil
	}
	for _, err := range errs[1:] {
		if ctx.Err() == nil {
			r.Warn(fault.From(err).Fault.Message)
		}
	}
	return errs[0]
}

func (r *Runner) applyStep(ctx context.Context, p *Plan, s Step) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	r.printf("%s", s)
	id, err := r.changeDaemon(ctx, p, s)
	switch {
	case err != nil:
	case s.kind == agent:
		err = r.awaitAgent(ctx, id, s.Host.binaryVersion)
	default:
		if s.Host.server.memberID = id; !slices.Contains(r.serverHosts, s.Host) {
			r.serverHosts = append(r.serverHosts, s.Host)
		}
		if s.action != start {
			err = r.awaitServer(ctx, id, s.Host.binaryVersion)
		}
	}
	if err == nil && s.address.IsValid() {
		_, err = r.runLocked(ctx, s.Host.Target, "finish", nil, s.kind)
	}
	if err == nil || errors.Is(err, context.Cause(ctx)) {
		return err
	}
	hint := "to see the log, run on the host: journalctl -u llmos-" + s.kind
	if s.action == join {
		hint = fmt.Sprintf("check that the hosts can reach each other on TCP and UDP ports %d and %d, and that --network selects the right addresses", serverPort, agentPort)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "setup stopped at the %s of %s: %v", s.kind, s.Host.Name, err).Hint("%s; then run the same command again", hint)
}

// changeDaemon installs or restarts the daemon of a step, and returns the daemon's member ID.
func (r *Runner) changeDaemon(ctx context.Context, p *Plan, s Step) (id string, err error) {
	sum := binaryFor(r.Binaries, s.Host.arch).sum
	if !s.address.IsValid() {
		_, err = r.runLocked(ctx, s.Host.Target, "restart", nil, sum, s.kind, strconv.FormatBool(s.action == restart))
		return s.Host.daemon(s.kind).memberID, err
	}
	address := s.address.String()
	if s.address.Is6() {
		address = "[" + address + "]"
	}
	token, user, flags := "", "", append([]string{"--advertise=" + address}, r.ServerFlags...)
	if s.kind == agent {
		user, flags = r.TaskUser, append([]string{"--advertise=" + address, "--user=" + r.TaskUser}, r.AgentFlags...)
	}
	switch s.action {
	case bootstrap:
		flags = append(flags, "--bootstrap")
	case join:
		if token, err = r.CreateToken(ctx, s.kind); err != nil {
			return "", err
		}
		for _, v := range r.status.Servers {
			if v.Reachable {
				flags = append(flags, "--join="+v.Addr)
			}
		}
	}
	needsAgent := strconv.FormatBool(p.roles[s.Host].agent && !s.Host.agent.installed())
	out, err := r.runLocked(ctx, s.Host.Target, "install", strings.NewReader(token+"\n"), append([]string{sum, s.kind, needsAgent, user}, flags...)...)
	return parseFields(out)["member"], err
}
