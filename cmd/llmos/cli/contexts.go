package cli

import (
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/credentials"
)

const contextEnvVar = cmdutil.ContextEnvVar

// listContexts returns the contexts of the client directory that the --client-dir flag selects.
func (a *app) listContexts(clientDirFlag string) (*credentials.Contexts, error) {
	root, err := credentials.ResolveClientDir(a.getenv, clientDirFlag)
	if err != nil {
		return nil, err
	}
	return credentials.ListContexts(root)
}

// contextDir returns the directory with the credentials that the connection flags select.
func (a *app) contextDir(c *connectionFlags) (string, error) {
	contexts, err := a.listContexts(c.clientDir)
	if err != nil {
		return "", err
	}
	if c.context == "" && c.ignoreCurrentContext {
		return contexts.Root, nil
	}
	found, err := contexts.Find(c.context)
	if err != nil {
		return "", err
	}
	return found.Dir, nil
}
