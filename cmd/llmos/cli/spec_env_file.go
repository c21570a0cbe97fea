package cli

import (
	"context"
	"maps"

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

func (f *envFileFlag) read(a *app) error {
	f.variables = map[string]string{}
	for _, name := range f.names {
		file := inputFile{name: name, description: "environment file", maxBytes: jobspec.MaxFileBytes, notFoundHint: relativePathHint}
		text, err := a.readInputFile(context.Background(), file)
		if err != nil {
			return err
		}
		variables, err := textfile.ParseEnv(string(text), a.lookupEnv)
		if err != nil {
			return invalidInputf("%s: %w", name, err).Hint("write each variable on its own line, as NAME=VALUE or NAME='VALUE'")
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
