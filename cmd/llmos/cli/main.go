// Package cli implements the commands of the llmos binary: flags, RPCs and output.
//
// Each command or command group has a file of the same name and is built by a method of app. A
// larger command has additional files with the command name as a prefix. root.go lists all
// commands, and session.go connects to the cluster.
package cli

import (
	"os"

	"llmos/agent/device/nvidia"
	"llmos/agent/exec"
	"llmos/agent/mpi"
	"llmos/agent/selftest"
	"llmos/cmd/llmos/daemonutil"
	"llmos/transport/collective/hosthub"
)

// version is the release version that Main received. It is empty in a plain `go build`.
var version string

// Main runs the command in os.Args and exits the process.
func Main(releaseVersion string) {
	version = releaseVersion
	// Hidden subcommands run for every task and every GPU driver query. Dispatch them before
	// building the command tree, so that they start quickly.
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case "shim":
			os.Exit(exec.ShimMain(os.Args[2:]))
		case "nvml-probe":
			os.Exit(nvidia.NVMLMain(os.Stdin, os.Stdout))
		case selftest.Subcommand:
			os.Exit(selftest.Main(os.Args[2:], os.Stdout))
		case hosthub.Subcommand:
			os.Exit(hosthub.Main(os.Args[2:]))
		case mpi.TaskCommand, mpi.LauncherCommand, mpi.RankCommand:
			os.Exit(mpi.Main(os.Args[1], os.Args[2:]))
		}
	}
	daemonutil.DelayFirstGC()
	ctx := newInterruptContext()
	exitProcess(ctx, newApp().run(ctx, os.Args[1:]))
}
