//go:build linux

package cli

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"llmos/agent/envbuild"
)

func (a *app) buildEnvCommand() *cobra.Command {
	return &cobra.Command{Use: "build-env REQUIREMENTS SETUP", Short: "Build a job's environment (used internally by build jobs)", Hidden: true, DisableFlagParsing: true,
		Example: "  llmos build-env requirements.txt ''", Args: requireArgCount(2, 2, "a requirements file and a setup script, which may be empty"),
		RunE: func(cmd *cobra.Command, args []string) error {
			dir, err := a.getwd()
			if err == nil {
				dir, err = filepath.EvalSymlinks(dir)
			}
			self, selfErr := os.Executable()
			if err := errors.Join(err, selfErr); err != nil {
				return err
			}
			return envbuild.Build(cmd.Context(), envbuild.Request{Workdir: dir, Requirements: args[0], Setup: args[1], Env: os.Environ(),
				ToolDirs: append(filepath.SplitList(a.getenv("PATH")), filepath.Dir(self)), Log: a.out})
		}}
}
