package cli

import (
	"cmp"
	"encoding/json"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"

	"llmos"
	"llmos/cmd/llmos/cli/clibase"
)

// buildInfo describes the build of the running binary.
type buildInfo struct {
	Version  string `json:"version"`
	Commit   string `json:"commit"`
	Modified bool   `json:"modified"` // built with uncommitted changes
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

// readBuildInfo returns the build information. version is the value set by the linker, and may be
// empty.
func readBuildInfo(version string) buildInfo {
	b := buildInfo{Version: version, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			switch s.Key {
			case "vcs.revision":
				b.Commit = s.Value
			case "vcs.modified":
				b.Modified = s.Value == "true"
			}
		}
	}
	b.Version = cmp.Or(b.Version, llmos.Version())
	return b
}

func versionCommand(a *clibase.App) *cobra.Command {
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "version", Short: "Print the llmos version", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos version\n  llmos version -o json",
		RunE: func(*cobra.Command, []string) error {
			if f.JSON {
				return json.NewEncoder(a.Out).Encode(readBuildInfo(version))
			}
			printVersion(a)
			return nil
		},
	}
	f.AddFlag(cmd)
	return cmd
}

func printVersion(a *clibase.App) {
	b := readBuildInfo(version)
	a.Printf("llmos %s (%s, %s)\n", b.Version, b.Go, b.Platform)
}
