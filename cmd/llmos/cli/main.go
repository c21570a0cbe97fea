// Package cli assembles the command tree of the llmos binary.
//
// root.go lists all commands. The subpackages whose names end in cmd implement the client commands,
// and package daemon implements the daemon commands. Package clibase holds the code that all client
// commands share. The tests in this package span several command groups.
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
