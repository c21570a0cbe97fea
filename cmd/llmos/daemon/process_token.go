//go:build linux

package daemon

import (
	"os"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/proto/fault"
	"llmos/transport/datadir"
)

// takeJoinToken returns the join token of a server or an agent, or "" if there is none. It also
// removes tokens from the environment that child processes inherit.
//
// A member that has joined needs no token. For such a member, an unusable token file is only a
// warning, so that the member still starts after the file was deleted.
func (p *processFlags) takeJoinToken(c *Commands, cmd *cobra.Command, dataDir string) (string, error) {
	daemonutil.UnsetTokenEnv()
	if c.HideTokensError != nil {
		c.Eprintf("warning: cannot erase the token from this process's environment: %v; use --token-file instead\n", c.HideTokensError)
	}
	token, file := cmd.Flags().Lookup("token"), cmd.Flags().Lookup("token-file")
	switch {
	case p.tokenFile == "":
		return p.token, nil
	case p.token != "" && daemonconfig.IsOnCommandLine(token) && daemonconfig.IsOnCommandLine(file):
		return "", cmdutil.InvalidInputf("--token and --token-file cannot be used together").Hint("remove --token")
	case p.token != "" && !daemonconfig.Overrides(file, token):
		return p.token, nil
	}
	text, err := daemonutil.ReadTokenFile(cmd.Context(), p.tokenFile)
	if err != nil {
		if cluster, _ := datadir.ReadClusterID(dataDir); cluster == "" { // the daemon reports a corrupt data directory
			return "", err
		}
		c.Eprintf("warning: %s; continuing without a token, because this host has already joined the cluster\n", fault.From(err).Fault.Message)
		return "", nil
	}
	if info, err := os.Stat(p.tokenFile); err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o004 != 0 {
		c.Eprintf("warning: all users of this host, including tasks, may be able to read the token file; run: chmod 600 %s\n", p.tokenFile)
	}
	return text, nil
}
