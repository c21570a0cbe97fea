package accesscmd

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

const (
	userIDRandomBytes = 6
	// LoginTimeout is the default time limit of a login.
	LoginTimeout = 30 * time.Second
)

const loginLong = `Log in to a cluster and save your credentials on this machine.

To log in with a token, pass the token and --server. An administrator creates the token with
"llmos user add" or "llmos token create".

To log in with single sign-on (OIDC), pass the HOST:PORT#FINGERPRINT address that "llmos status"
prints. You can complete the login in a browser on any machine, so single sign-on also works over
SSH. A single sign-on session lasts 12 hours. To start a new session, run "llmos login" without
arguments.

The command saves the login as a context that is named after the cluster, and selects that context.
Your logins to other clusters stay available; see "llmos context". To choose the name, or to keep
two logins to one cluster, use --context.`

// LoginCommand returns the `llmos login` command.
func LoginCommand(a *clibase.App) *cobra.Command {
	var dir string
	e := &LoginFlow{A: a}
	cmd := &cobra.Command{
		Use: "login [HOST:PORT#FINGERPRINT | TOKEN]", Short: "Log in to a cluster", Args: clibase.RequireArgCount(0, 1, "at most one address or token"), Long: loginLong,
		Example: "  llmos login 10.0.0.1:7300#FINGERPRINT\n  llmos login TOKEN --server 10.0.0.1:7300\n  llmos login",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if e.Contexts, err = a.ListContexts(dir); err != nil {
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
	cmd.Flags().StringVar(&dir, "client-dir", "", "save your credentials in `DIR` (default: "+credentials.DefaultClientDirHelp+")")
	cmd.Flags().StringVar(&e.Name, "context", "", "save the login as the context `NAME` (default: the cluster's name)")
	cmd.Flags().StringSliceVar(&e.servers, "server", nil, "log in through the server at `HOST:PORT`; required when you log in with a token")
	cmd.Flags().BoolVar(&e.force, "force", false, "back up and replace the credentials of the current or named context, even if they belong to a different cluster")
	clibase.BindFlagToEnv(cmd.Flags(), "client-dir", "LLMOS_CLIENT_DIR")
	clibase.BindFlagToEnv(cmd.Flags(), "context", clibase.ContextEnvVar)
	clibase.BindFlagToEnv(cmd.Flags(), "server", "LLMOS_SERVER")
	return cmd
}

// LoginFlow holds the state of one run of `llmos login`.
type LoginFlow struct {
	A        *clibase.App
	Contexts *credentials.Contexts
	Name     string // of the context; empty until it is known
	Dir      string // of the context
	servers  []string
	force    bool
}

func (f *LoginFlow) loginWithToken(ctx context.Context, text string) error {
	if len(f.servers) == 0 {
		return clibase.InvalidInputf("logging in with a token requires a server address").Hint("add --server, as in: llmos login TOKEN --server 10.0.0.1:7300")
	}
	token, err := transport.ParseToken(text)
	if err != nil {
		return err
	}
	replace, err := f.CheckExistingCredentials(token.ClusterID, false) // check before using up the token
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, LoginTimeout)
	defer cancel()
	joined, err := transport.Join(ctx, transport.JoinRequest{Addrs: f.servers, Token: token, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: NewUserID()})
	if err != nil {
		return err
	}
	if err := f.SaveCredentials(ctx, replace, &credentials.ClientConfig{ClusterID: joined.ClusterID, Servers: credentials.MergeServerAddrs(f.servers, joined.ServerAddrs)}, joined.Credentials); err != nil {
		return err
	}
	f.A.Printf("logged in to cluster %s\n", joined.ClusterID)
	f.A.Eprintf("  llmos status\n  llmos run --wait -- echo hello\n")
	return nil
}

// NewUserID returns a random ID for a new user.
func NewUserID() string {
	b := make([]byte, userIDRandomBytes)
	_, _ = rand.Read(b) // crypto/rand.Read never returns an error
	return "u-" + hex.EncodeToString(b)
}

// loginToSavedCluster starts an SSO login to the cluster of the selected context.
func (f *LoginFlow) loginToSavedCluster(ctx context.Context) error {
	saved, err := f.Contexts.Find(f.Name)
	if err != nil {
		return err
	}
	f.Name = saved.Name
	file, creds, err := credentials.Load(saved.Dir)
	if err != nil {
		return err
	}
	known := creds.TrustedCAs()
	f.servers = slices.Concat(f.servers, file.Servers)
	return f.loginWithOIDC(ctx, transport.ComputeCAPin(known[len(known)-1]))
}

func (f *LoginFlow) loginWithPinnedAddress(ctx context.Context, addr, text string) error {
	pin, err := transport.ParsePin(text)
	if err != nil {
		return err
	}
	f.servers = append([]string{addr}, f.servers...)
	return f.loginWithOIDC(ctx, pin)
}
