package cli

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/credentials"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

const (
	userIDRandomBytes = 6
	loginTimeout      = 30 * time.Second
)

const loginLong = `Log in to a cluster and save your credentials on this machine.

To log in with a token, pass the token and --server. An administrator creates the token with
"llmos user add" or "llmos token create".

To log in with single sign-on (OIDC), pass the HOST:PORT#FINGERPRINT address that "llmos status"
prints. You can complete the login in a browser on any machine, so single sign-on also works over
SSH. A single sign-on session lasts 12 hours. To start a new session, run "llmos login" without
arguments.

The command does not overwrite the credentials of a different cluster. To use several clusters, set
a separate --client-dir or LLMOS_CLIENT_DIR for each cluster. To replace the existing credentials,
use --force.`

// loginCommand returns the `llmos login` command.
func (a *app) loginCommand() *cobra.Command {
	var dir string
	e := &loginFlow{a: a}
	cmd := &cobra.Command{
		Use: "login [HOST:PORT#FINGERPRINT | TOKEN]", Short: "Log in to a cluster", Args: requireArgCount(0, 1, "at most one address or token"), Long: loginLong,
		Example: "  llmos login 10.0.0.1:7300#FINGERPRINT\n  llmos login TOKEN --server 10.0.0.1:7300\n  llmos login",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if e.clientDir, err = credentials.ResolveClientDir(a.getenv, dir); err != nil {
				return err
			}
			if len(args) == 0 {
				return e.loginToSavedCluster(cmd.Context())
			}
			if addr, pin, is := strings.Cut(args[0], "#"); is {
				return e.loginWithPinnedAddress(cmd.Context(), addr, pin)
			}
			return e.loginWithToken(cmd.Context(), args[0])
		},
	}
	cmd.Flags().StringVar(&dir, "client-dir", "", "save your credentials in `DIR` (default: ~/.config/llmos)")
	cmd.Flags().StringSliceVar(&e.servers, "server", nil, "log in through the server at `HOST:PORT`; required when you log in with a token")
	cmd.Flags().BoolVar(&e.force, "force", false, "back up and replace the existing credentials, even if they belong to a different cluster")
	bindFlagToEnv(cmd.Flags(), "client-dir", "LLMOS_CLIENT_DIR")
	bindFlagToEnv(cmd.Flags(), "server", "LLMOS_SERVER")
	return cmd
}

// loginFlow holds the state of one run of `llmos login`.
type loginFlow struct {
	a         *app
	clientDir string
	servers   []string
	force     bool
}

func (f *loginFlow) loginWithToken(ctx context.Context, text string) error {
	if len(f.servers) == 0 {
		return invalidInputf("logging in with a token requires a server address").Hint("add --server, as in: llmos login TOKEN --server 10.0.0.1:7300")
	}
	token, err := transport.ParseToken(text)
	if err != nil {
		return err
	}
	replace, err := f.checkExistingCredentials(token.ClusterID, false) // check before using up the token
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	joined, err := transport.Join(ctx, transport.JoinRequest{Addrs: f.servers, Token: token, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: newUserID()})
	if err != nil {
		return err
	}
	if err := f.saveCredentials(replace, &credentials.ClientConfig{ClusterID: joined.ClusterID, Servers: credentials.MergeServerAddrs(f.servers, joined.ServerAddrs)}, joined.Credentials); err != nil {
		return err
	}
	f.a.printf("logged in to cluster %s\n", joined.ClusterID)
	f.a.eprintf("  llmos status\n  llmos run --wait -- echo hello\n")
	return nil
}

// checkExistingCredentials reports whether the client directory contains credentials that must be
// backed up before the login. Replacing such credentials is an error without --force.
//
// ends is true for an SSO login, which expires. An SSO login does not silently replace a renewable
// certificate, which may be the only way to reach the cluster while the identity provider is down.
func (f *loginFlow) checkExistingCredentials(clusterID string, ends bool) (replace bool, err error) {
	old, err := credentials.ReadClientConfig(f.clientDir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		if f.force {
			err = nil
		}
		return true, err
	}
	hint := "set LLMOS_CLIENT_DIR to another directory, or add --force to back up and replace the existing credentials"
	if old.ClusterID != clusterID {
		if !f.force {
			return true, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s contains credentials for cluster %s, but you are logging in to cluster %s", f.clientDir, old.ClusterID, clusterID).Hint("%s", hint)
		}
		return true, nil
	}
	creds, err := transport.LoadCredentials(filepath.Join(f.clientDir, "tls"))
	if err != nil || !ends || transport.IsSSOLogin(creds.Identity()) || f.a.now().After(creds.NotAfter()) {
		return false, nil
	}
	if !f.force {
		return true, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s contains long-lived credentials from a token, which this login would replace with a 12-hour single sign-on session", f.clientDir).Hint("%s", hint)
	}
	return true, nil
}

// saveCredentials writes the client directory. If replace is true, the old directory is first
// renamed as a backup.
func (f *loginFlow) saveCredentials(replace bool, file *credentials.ClientConfig, creds *transport.Credentials) error {
	if replace {
		kept, err := credentials.RenameToBackup(f.clientDir)
		if err != nil {
			return err
		}
		f.a.eprintf("moved the previous credentials from %s to %s\n", f.clientDir, kept)
	}
	return credentials.Save(f.clientDir, file, creds)
}

func newUserID() string {
	b := make([]byte, userIDRandomBytes)
	_, _ = rand.Read(b) // crypto/rand.Read never returns an error
	return "u-" + hex.EncodeToString(b)
}

// loginToSavedCluster starts an SSO login to the cluster recorded in the client directory.
func (f *loginFlow) loginToSavedCluster(ctx context.Context) error {
	file, creds, err := credentials.Load(f.clientDir)
	if err != nil {
		return err
	}
	known := creds.TrustedCAs()
	f.servers = slices.Concat(f.servers, file.Servers)
	return f.loginWithOIDC(ctx, transport.ComputeCAPin(known[len(known)-1]))
}

func (f *loginFlow) loginWithPinnedAddress(ctx context.Context, addr, text string) error {
	pin, err := transport.ParsePin(text)
	if err != nil {
		return err
	}
	f.servers = append([]string{addr}, f.servers...)
	return f.loginWithOIDC(ctx, pin)
}
