//go:build linux

package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"llmos/agent/envbuild"
	"llmos/agent/envspec"
	"llmos/proto/taskconventions"
)

// buildEnvCommand returns the command of a build job. An optional third argument has no effect, except that
// agents of release 0242e3b9 reject it.
func (a *app) buildEnvCommand() *cobra.Command {
	return &cobra.Command{Use: "build-env REQUIREMENTS SETUP", Short: "Build a job's environment (used internally by build jobs)", Hidden: true, DisableFlagParsing: true,
		Example: "  llmos build-env requirements.txt ''", Args: requireArgCount(2, 3, "a requirements file and a setup script, which may be empty"),
		RunE: func(cmd *cobra.Command, args []string) error {
			dir, err := a.getwd()
			if err == nil {
				dir, err = filepath.EvalSymlinks(dir)
			}
			self, selfErr := os.Executable()
			r := envbuild.Request{Workdir: dir, Workspace: filepath.Join(a.getenv(taskconventions.EnvInputs), taskconventions.WorkspaceInput),
				Requirements: args[0], Setup: args[1], Env: os.Environ(), ToolDirs: append(filepath.SplitList(a.getenv("PATH")), filepath.Dir(self)), Log: a.out}
			if err := errors.Join(err, selfErr, json.Unmarshal([]byte(cmp.Or(a.getenv(envspec.OptionsEnv), "{}")), &r.Options)); err != nil {
				return err
			}
			return envbuild.Build(cmd.Context(), r)
		}}
}
