package clustercmd

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/maintenance"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

const maintainLong = `Run a command or a reboot on a few drained nodes at a time. For each node, llmos drains the node,
waits for its tasks to end, runs the action, waits until the node is healthy, and ends the drain.
Service replicas move to other nodes first, and the next node waits until the services have
recovered. The hosts of different servers are never maintained at the same time.

COMMAND runs on this machine, once for each node, with the node's name in $LLMOS_NODE_NAME. With
--reboot, the node's agent then runs the program that its --reboot-program setting names.

The maintenance stops at the first failure and leaves that node drained. It skips nodes that are
unreachable or that an operator has drained, and then exits with an error. To continue after a
failure or an interruption, run the command again with the same --name.`

// maintainFlags holds the flags of `llmos maintain`.
type maintainFlags struct {
	name, stopAfter, nodeTimeout string
	labels                       []string
	all, reboot                  bool
	parallel                     int
}

// MaintainCommand returns the command llmos maintain.
func MaintainCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var m maintainFlags
	cmd := &cobra.Command{
		Use: "maintain --name NAME [NODE...] [-- COMMAND...]", Short: "Run a command or a reboot on a few drained nodes at a time", Long: maintainLong, Args: cobra.ArbitraryArgs,
		Example: "  llmos maintain --name kernel-6.12 --all --parallel 4 --reboot\n" +
			"  llmos maintain --name driver-580 --label rack=r7 --reboot -- sh -c 'ssh $LLMOS_NODE_NAME sudo ./upgrade-driver'",
		RunE: func(cmd *cobra.Command, names []string) error {
			var command []string
			if dash := cmd.ArgsLenAtDash(); dash >= 0 {
				names, command = names[:dash], names[dash:]
			}
			o, err := m.options(names, command)
			if err != nil {
				return err
			}
			out := &maintenanceOutput{app: a}
			if o.Progress, o.CallTimeout = out.progress, c.Timeout; len(command) > 0 {
				o.Command = func(ctx context.Context, n *pb.Node) error { return out.runCommand(ctx, command, n) }
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				nodes, err := m.selectNodes(ctx, s, names)
				if err != nil {
					return err
				}
				// --timeout limits each request, and not the whole maintenance.
				if err := maintenance.Run(cmd.Context(), s, nodes, o); err != nil {
					return err
				}
				a.Eprintf("maintenance %s is complete on %s\n", o.Name, humanize.Plural(len(nodes), "node"))
				return nil
			})
		},
	}
	c.AddFlags(cmd)
	f := cmd.Flags()
	f.StringVar(&m.name, "name", "", "`NAME` of the maintenance; nodes that have finished a maintenance of this name are left alone (required)")
	f.BoolVar(&m.all, "all", false, "maintain all nodes")
	f.StringArrayVar(&m.labels, "label", nil, "maintain the nodes that have the label `NAME=VALUE` (repeatable; a node must have every label)")
	f.IntVar(&m.parallel, "parallel", 1, "maintain up to `N` nodes at a time")
	f.BoolVar(&m.reboot, "reboot", false, "reboot each node, after COMMAND if there is one")
	f.StringVar(&m.stopAfter, "stop-after", "", "stop and reschedule the tasks that are still running `DURATION` after a node was drained (default: wait for the tasks)")
	f.StringVar(&m.nodeTimeout, "node-timeout", "30m", "fail if a node is not healthy again `DURATION` after its last task has ended")
	return cmd
}

func (m *maintainFlags) options(names, command []string) (o maintenance.Options, err error) {
	selections := slices.DeleteFunc([]bool{m.all, len(m.labels) > 0, len(names) > 0}, func(used bool) bool { return !used })
	switch {
	case m.name == "":
		return o, clibase.InvalidInputf("--name is required").Hint("choose a name such as driver-580; the same name continues an interrupted maintenance")
	case len(selections) != 1:
		return o, clibase.InvalidInputf("select the nodes in exactly one way").Hint("list node names, or use --label NAME=VALUE or --all")
	case !m.reboot && len(command) == 0:
		return o, clibase.InvalidInputf("the maintenance has no action").Hint("use --reboot, or add a command after --")
	case m.parallel < 1:
		return o, clibase.InvalidInputf("invalid value %d: must be at least 1", m.parallel).At("--parallel", 0)
	}
	if len(command) > 0 {
		if _, err := exec.LookPath(command[0]); err != nil {
			return o, clibase.InvalidInputf("cannot run the command: %w", err).
				Hint("the command runs on this machine; to run it on the node, use ssh")
		}
	}
	timeoutMS, err := jobspec.ParseDuration(m.nodeTimeout)
	if err != nil {
		return o, clibase.ErrorAtField(err, "--node-timeout")
	}
	o = maintenance.Options{Name: m.name, Parallel: m.parallel, Reboot: m.reboot, NodeTimeout: time.Duration(timeoutMS) * time.Millisecond}
	if m.stopAfter != "" {
		if o.StopAfterMS, err = jobspec.ParseDuration(m.stopAfter); err != nil {
			return o, clibase.ErrorAtField(err, "--stop-after")
		}
	}
	return o, nil
}

// selectNodes returns the nodes that the flags and the given names or IDs select.
func (m *maintainFlags) selectNodes(ctx context.Context, s *clibase.Session, names []string) (nodes []*pb.Node, err error) {
	labels, err := daemonconfig.ParseLabels(m.labels)
	if err != nil {
		return nil, err
	}
	list, err := s.ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil {
		return nil, err
	}
	for _, v := range list.Nodes {
		n := v.Node
		selected := len(names) == 0 || slices.Contains(names, n.Name) || slices.Contains(names, n.Id)
		for name, value := range labels {
			selected = selected && n.Labels[name] == value
		}
		if selected {
			nodes = append(nodes, n)
		}
	}
	for _, name := range names {
		if !slices.ContainsFunc(nodes, func(n *pb.Node) bool { return n.Name == name || n.Id == name }) {
			return nil, nodeNotFoundError(name)
		}
	}
	if len(nodes) == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no node matches the selection").Hint("to list the nodes and their labels, run: llmos nodes")
	}
	return nodes, nil
}

// maintenanceOutput serializes the output of the nodes that are maintained at the same time.
type maintenanceOutput struct {
	mu  sync.Mutex
	app *clibase.App
}

func (o *maintenanceOutput) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.app.ErrOut.Write(p)
}

func (o *maintenanceOutput) progress(node, text string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.app.Eprintf("%s: %s\n", node, clibase.SanitizeLine(text))
}

// RunCommand runs the operator's command for one node.
func (o *maintenanceOutput) runCommand(ctx context.Context, command []string, n *pb.Node) error {
	// A node chooses its own name, and the command is likely to pass that name to a shell or to ssh.
	if strings.Trim(n.Name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-") != "" || strings.HasPrefix(n.Name, "-") {
		return clibase.InvalidInputf("the node's name %q is not safe to pass to a command", n.Name)
	}
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Env = append(os.Environ(), "LLMOS_NODE_NAME="+n.Name, "LLMOS_NODE_ID="+n.Id)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = o, o, time.Second
	if err := cmd.Run(); !errors.Is(err, exec.ErrWaitDelay) { // a background process may keep the output open
		return err
	}
	return nil
}
