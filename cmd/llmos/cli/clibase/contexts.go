package clibase

import (
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/credentials"
)

// ContextEnvVar selects the context of a command that has no --context flag.
const ContextEnvVar = cmdutil.ContextEnvVar

// ListContexts returns the contexts of the client directory that the --client-dir flag selects.
func (a *App) ListContexts(clientDirFlag string) (*credentials.Contexts, error) {
	root, err := credentials.ResolveClientDir(a.Getenv, clientDirFlag)
	if err != nil {
		return nil, err
	}
	return credentials.ListContexts(root)
}

// ContextDir returns the directory with the credentials that the connection flags select.
func (a *App) ContextDir(c *ConnectionFlags) (string, error) {
	contexts, err := a.ListContexts(c.ClientDir)
	if err != nil {
		return "", err
	}
	if c.Context == "" && c.IgnoreCurrentContext {
		return contexts.Root, nil
	}
	found, err := contexts.Find(c.Context)
	if err != nil {
		return "", err
	}
	return found.Dir, nil
}
