//go:build linux

package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"llmos/agent/envbuild"
	"llmos/agent/envspec"
	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

func buildEnvCommand(a *clibase.App) *cobra.Command {
	return &cobra.Command{Use: "build-env REQUIREMENTS SETUP", Short: "Build a job's environment (used internally by build jobs)", Hidden: true, DisableFlagParsing: true,
		Example: "  llmos build-env requirements.txt ''", Args: clibase.RequireArgCount(1, 2, "a requirements file and a setup script, which may be empty"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if slices.Equal(args, []string{"--supports-options"}) { // the build jobs of llmos 0.10 run this check first
				return nil
			}
			args = append(args, "")
			dir, err := a.Getwd()
			if err == nil {
				dir, err = filepath.EvalSymlinks(dir)
			}
			self, selfErr := os.Executable()
			r := envbuild.Request{Workdir: dir, Workspace: filepath.Join(a.Getenv(taskconventions.EnvInputs), taskconventions.WorkspaceInput),
				Wheels:       filepath.Join(a.Getenv(taskconventions.EnvInputs), taskconventions.WheelsDir),
				Requirements: args[0], Setup: args[1], Env: os.Environ(), ToolDirs: append(filepath.SplitList(a.Getenv("PATH")), filepath.Dir(self)), Log: a.Out}
			if err := errors.Join(err, selfErr, json.Unmarshal([]byte(cmp.Or(a.Getenv(envspec.OptionsEnv), "{}")), &r.Options)); err != nil {
				return err
			}
			if err := envbuild.Build(cmd.Context(), r); err != nil {
				return fault.New(pb.ErrorKind_ERROR_KIND_UNKNOWN, "%w", err).Hint("if the output names a missing file, list the uploaded files with: llmos plan --files")
			}
			return nil
		}}
}
