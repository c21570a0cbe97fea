// Package cli implements the commands of the llmos binary: flags, RPCs and output.
//
// Each command or command group has a file of the same name and is built by a method of app. A
// larger command has additional files with the command name as a prefix. root.go lists all
// commands, and session.go connects to the cluster. Package daemon implements the daemon commands.
package cli

import (
	"os"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/daemon/daemonutil"
)

// version is the release version that Main received. It is empty in a plain `go build`.
var version string

// Main runs the command in os.Args and exits the process.
func Main(releaseVersion string) {
	version = releaseVersion
	prepareProcess()
	daemonutil.DelayFirstGC()
	ctx := newInterruptContext()
	exitProcess(ctx, run(ctx, clibase.NewApp(), os.Args[1:]))
}
