package shellcmd

import (
	"context"
	_ "embed"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/execcmd"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/cli/runcmd"
	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file implements `llmos notebook`, which keeps no local state. Any job with a port named
// "notebook" counts as a notebook, including a job submitted from a file. The CLI reads the Jupyter
// token by running a command in the task, so only users with exec permission can get the token.

const (
	notebookPortName    = taskconventions.NotebookPort
	defaultNotebookPort = 8888 // local port; a free port is used if this one is taken
	notebookStopTimeout = 10 * time.Second
)

// jupyterStartScript is the command of a notebook job. The script starts Jupyter, or prints one
// line that explains what is missing.
//
//go:embed jupyter.sh
var jupyterStartScript string

const notebookLong = `Start JupyterLab as a job on the cluster, and forward a local port to JupyterLab. The command prints
a URL that includes the Jupyter token. If a display is available, the command also opens the URL in
your browser.

Ctrl-C stops only the port forwarding. The job and its kernels keep running. Reconnect with
"llmos notebook JOB", and stop the job with "llmos stop JOB".

If the nodes share your current directory, JupyterLab starts there, and must be installed in your
active Python environment. Otherwise llmos uploads the directory, and jupyterlab must be one of the
project's dependencies. With --image, the container image must include JupyterLab.

Code in a notebook can submit jobs with the llmos Python SDK.`

// notebookSession holds the state of one run of `llmos notebook`.
type notebookSession struct {
	a           *clibase.App
	flags       runcmd.RunFlags
	cluster     *client.Client
	job         string
	epoch       uint64 // attempt that the session is connected to
	port        int    // local port; 0 means defaultNotebookPort or a free port
	noBrowser   bool
	idleTimeout time.Duration
}

// NotebookCommand returns the `llmos notebook` command.
func NotebookCommand(a *clibase.App) *cobra.Command {
	v := &notebookSession{a: a}
	cmd := &cobra.Command{Use: "notebook [JOB]", Short: "Start JupyterLab on a cluster node", Long: notebookLong,
		Example: "  llmos notebook --gpus 1 --memory 32Gi\n  llmos notebook notebook-1",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 || cmd.ArgsLenAtDash() >= 0 {
				return clibase.InvalidInputf("%s takes at most one job", cmd.CommandPath()).Hint("omit the job to start a new notebook, or reconnect to a notebook, as in: llmos notebook notebook-1")
			}
			if len(args) == 1 {
				return cmdutil.RejectFlags(cmd.Flags(), "when you reconnect to the job "+args[0], "omit the flag, or omit the job to start a new notebook", append(jobsubmit.SpecFlagNames(), "idle", "continue")...)
			}
			if v.idleTimeout < 0 {
				return clibase.InvalidInputf("invalid --idle %s: must not be negative", v.idleTimeout).Hint("use a duration such as 2h, or omit --idle")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.OpenSession(cmd.Context(), &v.flags.Conn)
			if err != nil {
				return err
			}
			defer s.SaveAndClose()
			if err := s.CheckReachable(cmd.Context(), v.flags.Conn.Timeout); err != nil {
				return err
			}
			v.cluster = s.Client
			if len(args) == 0 {
				return s.DiagnoseError(v.submitAndConnect(cmd, s))
			}
			v.job = args[0]
			return s.DiagnoseError(v.connectToExisting(cmd.Context()))
		}}
	cmd.Flags().SortFlags = false
	cmd.SetUsageFunc(jobsubmit.PrintJobCommandUsage)
	cmd.Flags().IntVar(&v.port, "port", 0, "local `PORT` for JupyterLab (default: 8888, or a free port if 8888 is in use)")
	cmd.Flags().BoolVar(&v.noBrowser, "no-browser", false, "print the JupyterLab URL without opening a browser")
	cmd.Flags().DurationVar(&v.idleTimeout, "idle", 0, "stop a new notebook job after `DURATION` without user activity, even if kernels are busy (default: never)")
	v.flags.AddContinueFlag(cmd)
	v.flags.Conn.AddFlags(cmd)
	v.flags.Spec.AddInteractiveFlags(cmd.Flags())
	return cmd
}

func (s *notebookSession) logf(format string, args ...any) { s.a.Eprintf(format+"\n", args...) }

// submitAndConnect submits a notebook job and connects to it. If the wait for Jupyter fails or is
// interrupted, the job is stopped.
func (s *notebookSession) submitAndConnect(cmd *cobra.Command, cluster *clibase.Session) error {
	spec, err := jobsubmit.SpecForInteractiveJob(s.a, cmd.Flags(), &s.flags.Spec, "notebook", []string{"/bin/sh", "-c", jupyterStartScript})
	if err != nil {
		return err
	}
	spec.Roles[0].Ports, spec.Roles[0].IdleAfterMs = []string{notebookPortName}, s.idleTimeout.Milliseconds()
	ctx := cmd.Context()
	if spec, err = runcmd.PrepareInteractiveJob(s.a, cmd, cluster, &s.flags, spec); err != nil {
		return err
	}
	submitted, err := s.cluster.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: spec})
	if err != nil {
		return err
	}
	s.job = submitted.JobId
	port, token, err := s.waitForJupyter(ctx)
	if err == nil {
		return s.forwardJupyterPort(ctx, port, token)
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), notebookStopTimeout)
	defer cancel()
	if _, stopping := s.cluster.StopJob(last, &pb.StopJobRequest{JobId: s.job, Reason: "llmos notebook could not connect to JupyterLab"}); stopping != nil {
		s.logf("llmos: cannot stop job %s: %v", s.job, stopping)
	}
	return err
}

// connectToExisting connects to an existing notebook job.
func (s *notebookSession) connectToExisting(ctx context.Context) error {
	port, token, err := s.waitForJupyter(ctx)
	if err != nil {
		return err
	}
	return s.forwardJupyterPort(ctx, port, token)
}

// forwardJupyterPort forwards a local port to Jupyter until ctx is canceled or the attempt ends.
func (s *notebookSession) forwardJupyterPort(ctx context.Context, port int, token string) error {
	local, err := s.pickLocalPort()
	if err != nil {
		return err
	}
	s.a.StopIfOutputFails()
	joined, leave := context.WithCancelCause(ctx)
	defer leave(nil)
	go func() { leave(s.waitForAttemptEnd(joined)) }()
	shown := make(chan struct{})
	go func() {
		defer close(shown)
		s.printAndOpenURL(joined, "http://"+net.JoinHostPort("127.0.0.1", strconv.Itoa(local)), token)
	}()
	err = execcmd.ForwardPorts(joined, s.a, &s.flags.Conn, "127.0.0.1", []string{s.job, fmt.Sprintf("%d:%d", local, port)})
	why := context.Cause(joined)
	leave(nil)
	<-shown
	switch {
	case err != nil:
		return err
	case ctx.Err() == nil:
		return why
	}
	s.logf("%s is still running\n  llmos notebook %s  # reconnect\n  llmos stop %s      # stop the job", s.job, s.job, s.job)
	return nil
}

// pickLocalPort returns a local port that is currently free.
func (s *notebookSession) pickLocalPort() (int, error) {
	asked := s.port
	if asked == 0 {
		asked = defaultNotebookPort
	}
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(asked)))
	if err != nil && s.port == 0 {
		l, err = net.Listen("tcp", "127.0.0.1:0")
	}
	if err != nil {
		return 0, clibase.InvalidInputf("cannot listen on local port %d: %w", asked, err).Hint("choose another port with --port")
	}
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port, nil
}
