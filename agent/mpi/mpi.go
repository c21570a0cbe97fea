// Package mpi starts Open MPI ranks in the tasks of an attempt without ssh.
//
// Every task of an MPI job runs the hidden command [TaskCommand]. In rank 0, that command runs
// mpirun with [LauncherCommand] in place of ssh. In the other ranks, it waits for the command line
// that starts Open MPI's daemon. The tasks connect on ports allocated in the ledger and use mutual
// TLS with the attempt's key, so only this attempt's mpirun can start a process.
//
// Each rank runs under [RankCommand], which sends the rank's output and exit code to its own task.
// The rank that fails first is therefore the one that is reported.
//
// Containers work the same way. They use the host network, the llmos binary is mounted into them,
// and the image provides Open MPI. The package reads its configuration only from the environment
// variables that the agent sets.
package mpi

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"llmos/transport/collective"
)

// Hidden subcommands of the llmos binary.
const (
	TaskCommand     = "mpi-task"  // run by every task; arguments: -- COMMAND...
	LauncherCommand = "mpi-agent" // run by mpirun in place of ssh; arguments: HOST COMMAND...
	RankCommand     = "mpi-rank"  // started by mpirun for each rank; arguments: -- COMMAND...
)

// PeersEnvVar is the environment variable with the comma-separated addresses of the tasks'
// TaskCommand listeners, in rank order.
const PeersEnvVar = "LLMOS_MPI_PEERS"

// Environment variables that the subcommands read:
//
//   - portEnvVar is the port on which this task's TaskCommand listens.
//   - imageEnvVar is the task's container image.
//   - stateFileEnvVar is the file to which a rank writes its rankState.
//   - outputPIDEnvVar is the process whose stdout and stderr a rank writes to.
//   - localSizeEnvVar is set by Open MPI to the number of ranks in this task.
const (
	portEnvVar      = "LLMOS_PORT_MPI"
	imageEnvVar     = "LLMOS_IMAGE"
	stateFileEnvVar = "LLMOS_MPI_STATE"
	outputPIDEnvVar = "LLMOS_MPI_OUT"

	localSizeEnvVar = "OMPI_COMM_WORLD_LOCAL_SIZE"
)

const (
	hostPrefix      = "rank" // Open MPI sees each task as the host "rank<N>"
	exitSetupFailed = 78     // EX_CONFIG; the task could not be set up as an MPI rank
	exitKilled      = 128 + 9
	dialTimeout     = 60 * time.Second // how long to wait for another task to start listening
	// Total time to dismiss unused tasks, which may still be starting.
	dismissTimeout   = 15 * time.Second
	dialRetryDelay   = 100 * time.Millisecond
	handshakeTimeout = 10 * time.Second
	// Exit delay after another rank's failure, so that the failed rank is reported first.
	peerFailureExitDelay = 3 * time.Second
	// Exit delay after losing mpirun, whose own task first waits peerFailureExitDelay.
	mpirunLostExitDelay = 15 * time.Second
	// Time between SIGTERM and SIGKILL for a daemon that lost mpirun.
	stopGracePeriod = 5 * time.Second
)

// NoCPUBindingEnv disables CPU binding in Open MPI 4 and 5. By default, every mpirun on a host
// binds its first rank to the same first core.
var NoCPUBindingEnv = []string{"OMPI_MCA_hwloc_base_binding_policy=none", "PRTE_MCA_hwloc_default_binding_policy=none"}

// AllowRootEnv allows mpirun to run as root, which it refuses by default. A task runs as root only
// if it was configured to.
var AllowRootEnv = []string{"OMPI_ALLOW_RUN_AS_ROOT=1", "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1", "PRTE_ALLOW_RUN_AS_ROOT=1", "PRTE_ALLOW_RUN_AS_ROOT_CONFIRM=1"}

// Main runs one of the hidden subcommands and returns its exit code.
func Main(command string, args []string) int {
	var code int
	var err error
	switch {
	case command == LauncherCommand && len(args) >= 2:
		code, err = runRemoteLauncher(args[0], strings.Join(args[1:], " "))
	case command == TaskCommand && len(args) >= 2 && args[0] == "--":
		code, err = runTask(args[1:])
	case command == RankCommand && len(args) >= 2 && args[0] == "--":
		code, err = runRank(args[1:])
	default:
		code, err = exitSetupFailed, errors.New("this is an internal command; llmos runs it in the tasks of jobs with framework: mpi")
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "llmos: %v\n", err)
	}
	return code
}

// rankConfig is the task's configuration, read from the environment.
type rankConfig struct {
	collective.Config
	peers []string
}

func rankConfigFromEnv() (rankConfig, error) {
	conf, err := collective.FromEnv()
	if err != nil {
		return rankConfig{}, err
	}
	p := rankConfig{Config: conf, peers: strings.Split(os.Getenv(PeersEnvVar), ",")}
	if len(p.peers) != conf.World {
		return rankConfig{}, fmt.Errorf("%s lists %d tasks, but the attempt has %d", PeersEnvVar, len(p.peers), conf.World)
	}
	return p, nil
}

// hostnameForRank returns the hostname by which Open MPI refers to a rank's task. Rank 0 is
// localhost, because mpirun runs there.
func hostnameForRank(rank int) string {
	if rank == 0 {
		return "localhost"
	}
	return hostPrefix + strconv.Itoa(rank)
}

// rankFromHostname is the inverse of hostnameForRank for ranks other than 0.
func rankFromHostname(host string, world int) (int, error) {
	text, named := strings.CutPrefix(host, hostPrefix)
	rank, err := strconv.Atoi(text)
	if !named || err != nil || rank < 1 || rank >= world {
		return 0, fmt.Errorf("mpirun requested host %q, but the hosts of this job are %s1 to %s%d; do not override the host file that llmos provides",
			host, hostPrefix, hostPrefix, world-1)
	}
	return rank, nil
}

// formatHostFile returns an Open MPI host file with one slot per task.
func formatHostFile(world int) string {
	var b strings.Builder
	for rank := range world {
		fmt.Fprintf(&b, "%s slots=1\n", hostnameForRank(rank))
	}
	return b.String()
}

// allPeersOnLoopback reports whether all tasks have loopback addresses. Open MPI excludes the
// loopback interface unless it is configured explicitly.
func (c rankConfig) allPeersOnLoopback() bool {
	for _, addr := range c.peers {
		host, _, err := net.SplitHostPort(addr)
		if ip := net.ParseIP(host); err != nil || ip == nil || !ip.IsLoopback() {
			return false
		}
	}
	return true
}
