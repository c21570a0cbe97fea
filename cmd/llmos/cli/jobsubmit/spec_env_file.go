package jobsubmit

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	"llmos/proto/util/textfile"
	"llmos/server/jobspec"
)

// envFileFlag holds the values of --env-file.
type envFileFlag struct {
	names []string

	// The files are read once for all roles and jobs, because a file can be a pipe.
	variables map[string]string
	err       error
}

func (f *envFileFlag) read(a *clibase.App) error {
	f.variables = map[string]string{}
	for _, name := range f.names {
		file := clibase.InputFile{Name: name, Description: "environment file", MaxBytes: jobspec.MaxFileBytes,
			NotFoundHint: clibase.RelativePathHint}
		text, err := a.ReadInputFile(context.Background(), file)
		if invalid, ok := errors.AsType[*clibase.SpecErrors](err); ok { // the caller reports the flag in place of the file
			cause := invalid.Errs[0].Fault
			at := name
			if cause.Line > 0 {
				at = fmt.Sprintf("%s:%d", name, cause.Line)
			}
			return fault.New(cause.Kind, "%s: %s", at, cause.Message).Hint("%s", cause.Hint)
		}
		if err != nil {
			return err
		}
		variables, err := textfile.ParseEnv(string(text), a.LookupEnv)
		if err != nil {
			return clibase.InvalidInputf("%s: %w", name, err).Hint("write each variable on its own line, as NAME=VALUE or NAME='VALUE'")
		}
		maps.Copy(f.variables, variables)
	}
	return nil
}

// mergeEnvFiles applies --env-file.
func (e *roleEditor) mergeEnvFiles() {
	files := &e.flags.envFiles
	if files.variables == nil {
		files.err = files.read(e.a)
	}
	e.record("env_file", files.err)
	if e.role.Env == nil {
		e.role.Env = map[string]string{}
	}
	maps.Copy(e.role.Env, files.variables)
}
