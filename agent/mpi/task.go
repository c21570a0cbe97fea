package mpi

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"llmos/proto/taskconventions"
	"llmos/transport/collective"
)

// launchRequest is sent by rank 0 to another task, which replies with a launchResponse when the
// command exits.
type launchRequest struct {
	Command   string `json:"command"`             // command line for /bin/sh
	Dismissed bool   `json:"dismissed,omitempty"` // mpirun has finished without using this task
}

type launchResponse struct {
	Code int `json:"code"`
}

// runTask implements TaskCommand.
func runTask(command []string) (int, error) {
	p, err := rankConfigFromEnv()
	if err != nil {
		return exitSetupFailed, fmt.Errorf("the task cannot run as an MPI rank: %w", err)
	}
	// The tasks on a node share TMPDIR, but Open MPI treats each task as a host with its own.
	temp := filepath.Join(os.TempDir(), fmt.Sprint("mpi", p.Rank))
	if err := os.MkdirAll(temp, 0o700); err != nil {
		return exitSetupFailed, err
	}
	t := &taskRunner{rankConfig: p, stateFile: filepath.Join(temp, "mpi-rank.json"), signals: make(chan os.Signal, 4)}
	if t.executable, err = os.Executable(); err != nil {
		return exitSetupFailed, err
	}
	t.isDirectMpirun = taskconventions.IsMPICommand(command) && !taskconventions.MayRedirectOutput(command)
	for rank := range p.World { // remove markers left by an earlier attempt
		if err := os.RemoveAll(startedMarkerPath(t.stateFile, rank)); err != nil {
			return exitSetupFailed, err
		}
	}
	if err := os.RemoveAll(t.stateFile); err != nil {
		return exitSetupFailed, err
	}
	signal.Notify(t.signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2)
	if p.Rank == 0 {
		return t.runMpirun(command)
	}
	return t.serveLaunchRequest()
}

// taskRunner holds the state of TaskCommand in one task.
type taskRunner struct {
	rankConfig
	executable     string         // path of the llmos binary
	isDirectMpirun bool           // the job's command is mpirun, with no output redirection
	stateFile      string         // state file of this task's rank
	signals        chan os.Signal // signals sent to the task
	signaled       bool           // a signal was received
}

// buildEnv returns the environment for mpirun and the Open MPI daemons.
func (t *taskRunner) buildEnv(more ...string) []string {
	env := append(os.Environ(), "TMPDIR="+filepath.Dir(t.stateFile), stateFileEnvVar+"="+t.stateFile, fmt.Sprintf("%s=%d", outputPIDEnvVar, os.Getpid()))
	if t.isDirectMpirun { // the user's mpirun command does not include RankCommand
		rank := t.executable + " " + RankCommand + " --"
		// For Open MPI 4 and 5, respectively.
		env = append(env, "OMPI_MCA_orte_fork_agent="+rank, "PRTE_MCA_odls_base_exec_agent="+rank)
	}
	return append(env, more...)
}

// runMpirun runs the job's command in rank 0. A command that does not invoke mpirun is wrapped in
// mpirun.
func (t *taskRunner) runMpirun(command []string) (int, error) {
	env := t.buildEnv("OMPI_MCA_plm_rsh_agent="+t.executable+" "+LauncherCommand, "OMPI_MCA_plm_rsh_no_tree_spawn=1", "OMPI_MCA_orte_leave_session_attached=1",
		"PRTE_MCA_plm_ssh_agent="+t.executable+" "+LauncherCommand, "PRTE_MCA_plm_ssh_no_tree_spawn=1", "PRTE_MCA_prte_leave_session_attached=1")
	if t.World > 1 { // a single task runs as many ranks as its mpirun command specifies
		hosts := filepath.Join(os.TempDir(), "mpi-hosts")
		if err := os.WriteFile(hosts, []byte(formatHostFile(t.World)), 0o644); err != nil {
			return exitSetupFailed, fmt.Errorf("cannot write the MPI host file: %w", err)
		}
		env = append(env, "OMPI_MCA_orte_default_hostfile="+hosts, "PRTE_MCA_prte_default_hostfile="+hosts)
	}
	// Disable the hierarchical (HAN) collectives of Open MPI 5. They treat tasks on the same host
	// inconsistently as separate hosts and compute wrong sums. Open MPI 4 does not use them.
	env = append(append(env, NoCPUBindingEnv...), "OMPI_MCA_coll_han_priority=0")
	if t.allPeersOnLoopback() {
		// The daemons of Open MPI 5 reject an explicit loopback interface, so only version 4's
		// daemons get that setting. Version 5's use any other interface, or loopback if there is no
		// other.
		env = append(env, "OMPI_MCA_btl_tcp_if_include=lo", "OMPI_MCA_oob_tcp_if_include=lo", "OMPI_MCA_btl=tcp,self")
	}
	if os.Geteuid() == 0 {
		env = append(env, AllowRootEnv...)
	}
	if !taskconventions.IsMPICommand(command) {
		command = append([]string{"mpirun", "-np", fmt.Sprint(t.World), t.executable, RankCommand, "--"}, command...)
	}
	path, err := exec.LookPath(command[0])
	if err != nil {
		return exitSetupFailed, programNotFoundError(command[0])
	}
	cmd := exec.Command(path, command[1:]...)
	cmd.Env = env
	code, err := t.runInProcessGroup(cmd, nil)
	if code == 0 && err == nil {
		t.dismissUnusedTasks()
	}
	return t.resolveExitCode(code, peerFailureExitDelay), err
}

// programNotFoundError returns an error that explains how to install a missing mpirun.
func programNotFoundError(program string) error {
	where, remedy := "on this node", "install Open MPI (openmpi-bin) on every node"
	if image := os.Getenv(imageEnvVar); image != "" {
		where, remedy = "in image "+image, "use an image that includes Open MPI"
	}
	return fmt.Errorf("%s was not found in PATH (%s) %s; %s", program, os.Getenv("PATH"), where, remedy)
}

// startedMarkerPath returns the path of the file that records that mpirun launched a daemon in the
// given rank's task. The file is next to rank 0's state file.
func startedMarkerPath(state string, rank int) string { return fmt.Sprintf("%s.%d", state, rank) }

// dismissUnusedTasks ends the tasks in which mpirun launched nothing, because a job may have more
// tasks than -np specifies. It waits for tasks that are not listening yet, because mpirun may
// finish before they start.
func (t *taskRunner) dismissUnusedTasks() {
	conf, err := collective.TLS(t.Config)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), dismissTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for rank, addr := range t.peers {
		if _, err := os.Stat(startedMarkerPath(t.stateFile, rank)); rank == 0 || err == nil {
			continue
		}
		wg.Go(func() {
			conn, err := dialWithRetry(ctx, conf, addr)
			if err != nil {
				return // the task was stopped or lost
			}
			defer conn.Close()
			_ = json.NewEncoder(conn).Encode(launchRequest{Dismissed: true})
		})
	}
	wg.Wait()
}

// runInProcessGroup runs cmd and returns its exit code. cmd gets its own process group, so that it
// receives signals only through forwardSignal. The group is terminated when lost is closed.
func (t *taskRunner) runInProcessGroup(cmd *exec.Cmd, lost <-chan struct{}) (int, error) {
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return exitSetupFailed, err
	}
	done := make(chan struct{})
	go func() { _ = cmd.Wait(); close(done) }()
	var kill <-chan time.Time
	for {
		select {
		case <-done:
			return shellExitCode(cmd.ProcessState), nil
		case sig := <-t.signals:
			t.signaled = true
			t.forwardSignal(cmd.Process.Pid, sig.(syscall.Signal))
		case <-lost:
			lost = nil
			_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
			kill = time.After(stopGracePeriod)
		case <-kill:
			_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		}
	}
}

// forwardSignal forwards a signal directly to this task's rank. Each task gets the signal from its
// own agent, so mpirun and the daemons are bypassed and exit when their ranks do. If no rank is
// running under RankCommand, the signal goes to the process group.
func (t *taskRunner) forwardSignal(group int, sig syscall.Signal) {
	if s := readRankState(t.stateFile); s.Pid > 0 && !s.Ended {
		_ = syscall.Kill(s.Pid, sig)
		return
	}
	_ = syscall.Kill(-group, sig)
}

// resolveExitCode returns the task's exit code. If the local rank failed on its own, its code is
// returned immediately. If another rank's failure ended the task, it first waits for linger, so
// that the original failure is reported first.
func (t *taskRunner) resolveExitCode(code int, linger time.Duration) int {
	s := readRankState(t.stateFile)
	switch {
	case s.Pid > 0 && !s.Ended && !s.Signaled:
		return exitKilled // the rank was killed before it could record its exit
	case s.Ended && s.Code != 0 && !s.Signaled:
		return s.Code
	case code == 0 || t.signaled:
		return code
	}
	select {
	case <-time.After(linger):
	case <-t.signals:
	}
	return code
}

// serveLaunchRequest waits for a launchRequest from rank 0 and executes it.
func (t *taskRunner) serveLaunchRequest() (int, error) {
	conf, err := collective.TLS(t.Config)
	if err != nil {
		return exitSetupFailed, err
	}
	listener, err := net.Listen("tcp", ":"+os.Getenv(portEnvVar))
	if err != nil {
		return exitSetupFailed, fmt.Errorf("cannot listen for the start request from rank 0: %w", err)
	}
	defer listener.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	launches := make(chan *incomingLaunch)
	go acceptLaunchRequests(ctx, tls.NewListener(listener, conf), launches)
	select {
	case r := <-launches:
		if r.Dismissed {
			return 0, r.conn.Close()
		}
		return t.runDaemon(r)
	case sig := <-t.signals:
		return 128 + int(sig.(syscall.Signal)), nil
	}
}

// incomingLaunch is a launchRequest together with its connection.
type incomingLaunch struct {
	launchRequest
	conn net.Conn
}

// acceptLaunchRequests sends valid requests to launches. It closes connections from peers that do
// not have the attempt's key.
func acceptLaunchRequests(ctx context.Context, listener net.Listener, launches chan<- *incomingLaunch) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			if ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			time.Sleep(dialRetryDelay)
			continue
		}
		go func() {
			r := &incomingLaunch{conn: conn}
			_ = conn.SetDeadline(time.Now().Add(handshakeTimeout))
			if err := json.NewDecoder(conn).Decode(&r.launchRequest); err != nil || r.Command == "" && !r.Dismissed {
				conn.Close()
				return
			}
			_ = conn.SetDeadline(time.Time{})
			select {
			case launches <- r:
			case <-ctx.Done():
				conn.Close()
			}
		}()
	}
}

// runDaemon runs the Open MPI daemon until it exits or rank 0 disconnects.
func (t *taskRunner) runDaemon(r *incomingLaunch) (int, error) {
	defer r.conn.Close()
	lost := make(chan struct{})
	go func() {
		// The decoder may have left the request's newline unread, so read until the connection ends.
		_, _ = io.Copy(io.Discard, r.conn)
		close(lost)
	}()
	cmd := exec.Command("/bin/sh", "-c", r.Command)
	cmd.Env = t.buildEnv()
	code, err := t.runInProcessGroup(cmd, lost)
	if err == nil {
		_ = r.conn.SetWriteDeadline(time.Now().Add(handshakeTimeout))
		_ = json.NewEncoder(r.conn).Encode(launchResponse{Code: code})
	}
	linger := peerFailureExitDelay
	select {
	case <-lost:
		linger = mpirunLostExitDelay
	default:
	}
	return t.resolveExitCode(code, linger), err
}

// shellExitCode returns the exit code as a shell would: 128 plus the signal number if a signal
// killed the process.
func shellExitCode(s *os.ProcessState) int {
	if status, ok := s.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return s.ExitCode()
}
