package hosthub

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"llmos/proto/taskconventions"
	"llmos/transport/collective"
)

// Subcommand is the hidden llmos command that runs a hub.
const Subcommand = "collective-hub"

// Main runs a hub as a child process of a task, configured by the task's environment, and returns
// the exit code. The hub exits when the local ranks exit. Termination signals are ignored, because
// those signals tell a task to save a checkpoint and saving may require collectives.
func Main(args []string) int {
	signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	err := runFromArgs(args)
	var cause *collective.RankError
	if err != nil && !errors.As(err, &cause) { // the ranks print a RankError themselves
		fmt.Fprintf(os.Stderr, "llmos: the collective hub has stopped: %v\n", err)
	}
	if err != nil {
		return 1
	}
	return 0
}

// errHubInEachTask rejects an SDK that starts a hub in each task of a node. Those hubs would compete
// for one socket name, and the winner would wait for the others until the join timeout.
var errHubInEachTask = errors.New("the Python SDK of this job is too old for several tasks on one node; " +
	"upgrade the llmos package in the job's environment")

func runFromArgs(args []string) error {
	c, err := configFromEnv()
	if err != nil {
		return err
	}
	flags := flag.NewFlagSet(Subcommand, flag.ContinueOnError)
	flags.IntVar(&c.Local, "local", c.Local, "number of ranks on this host")
	flags.DurationVar(&c.Group.Stall, "patience", 30*time.Minute, "how long to wait for a late or unreachable rank")
	master := flags.String("master", "", "address of rank 0's hub; overrides MASTER_ADDR and MASTER_PORT")
	listen := flags.Int("listen", -1, "file descriptor of the listening socket for rank 0's hub")
	if err := flags.Parse(args); err != nil {
		return err
	}
	nodeTasks := cmp.Or(os.Getenv(taskconventions.EnvLocalWorldSize), "1")
	if nodeTasks != "1" && *master == "" && *listen < 0 && c.Local < c.Group.World {
		return errHubInEachTask
	}
	if *master != "" {
		host, port, err := net.SplitHostPort(*master)
		if err != nil {
			return fmt.Errorf("invalid --master address: %w", err)
		}
		if c.Group.MasterPort, err = strconv.Atoi(port); err != nil {
			return fmt.Errorf("invalid --master address: port %q is not a number", port)
		}
		c.Group.MasterAddr = host
	}
	if *listen >= 0 {
		file := os.NewFile(uintptr(*listen), "listener")
		if c.Group.Listener, err = net.FileListener(file); err != nil {
			return fmt.Errorf("cannot use the --listen socket: %w", err)
		}
		file.Close()
	}
	h, err := Listen(c)
	if err != nil {
		return err
	}
	return h.Serve(context.Background())
}
