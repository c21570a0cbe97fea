package cli

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"

	"llmos/agent/device/nvidia"
	"llmos/agent/envbuild"
	"llmos/agent/exec"
	"llmos/agent/mpi"
	"llmos/agent/ncclplugin"
	"llmos/agent/ondemand"
	"llmos/agent/ray"
	"llmos/agent/selftest"
	"llmos/agent/slurmnode"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/proto/slurm"
	"llmos/server"
	"llmos/transport/collective/hosthub"
)

// prepareProcess runs the hidden subcommand or the Slurm command in os.Args, if there is one, and then exits. For any
// other command, it erases tokens from the process list.
func prepareProcess() {
	// Hidden subcommands run for every task and every GPU driver query. Dispatch them before
	// building the command tree, so that they start quickly.
	if command := slurm.CommandNamed(filepath.Base(os.Args[0])); command != 0 {
		os.Exit(runSlurmCommand(command, os.Args[1:]))
	}
	if len(os.Args) > 1 {
		if command := slurm.CommandNamed(os.Args[1]); command != 0 {
			os.Exit(runSlurmCommand(command, os.Args[2:]))
		}
		switch os.Args[1] {
		case slurm.NodeCommand:
			os.Exit(slurmnode.Main(os.Args[2:], connectThroughAgent))
		case "shim":
			os.Exit(exec.ShimMain(os.Args[2:]))
		case ondemand.Subcommand:
			os.Exit(ondemand.Main(os.Args[2:]))
		case "nvml-probe":
			os.Exit(nvidia.NVMLMain(os.Stdin, os.Stdout))
		case ncclplugin.Subcommand:
			os.Exit(ncclplugin.Main(os.Stdout))
		case selftest.Subcommand:
			os.Exit(selftest.Main(os.Args[2:], os.Stdout))
		case hosthub.Subcommand:
			os.Exit(hosthub.Main(os.Args[2:]))
		case envbuild.UVCommand:
			os.Exit(envbuild.UVMain(os.Args[2:]))
		case mpi.TaskCommand, mpi.LauncherCommand, mpi.RankCommand:
			os.Exit(mpi.Main(os.Args[1], os.Args[2:]))
		case ray.TaskCommand:
			os.Exit(ray.Main(os.Args[2:]))
		}
	}
	errHideTokens = daemonutil.HideTokens()
}

// errHideTokens is the reason why a token is still visible in /proc/PID/environ, or nil.
var errHideTokens error

// raiseInterrupt sends SIGINT to this process. A signal to the calling thread arrives before the
// system call returns. The call returns only if the process started with SIGINT ignored.
func raiseInterrupt() {
	runtime.LockOSThread()
	_ = unix.Tgkill(os.Getpid(), unix.Gettid(), unix.SIGINT)
}

func isServerRemoved(err error) bool { return errors.Is(err, server.ErrRemoved) }
