package cli

import (
	"cmp"
	"context"
	"path/filepath"

	"google.golang.org/grpc"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// This file chooses the context that a login creates or updates, and saves the login.

// existingContext returns the context that a login to the cluster updates or replaces. It returns
// nil if the login adds a context.
func (f *loginFlow) existingContext(clusterID string) *credentials.Context {
	if f.name != "" && f.name != clusterID {
		return f.contexts.Named(f.name)
	}
	if c := f.contexts.OfCluster(clusterID); c != nil {
		return c
	}
	if c := f.contexts.Current(); c != nil && (f.force || c.Err != nil) {
		return c
	}
	return nil
}

// checkExistingCredentials chooses the context, and reports whether the context has credentials that
// must be backed up before the login. Replacing such credentials is an error without --force.
//
// ends is true for an SSO login, which expires. An SSO login does not silently replace a renewable
// certificate, which may be the only way to reach the cluster while the identity provider is down.
func (f *loginFlow) checkExistingCredentials(clusterID string, ends bool) (replace bool, err error) {
	old := f.existingContext(clusterID)
	if old == nil {
		if f.dir = f.contexts.NewDir(clusterID); f.name != "" {
			err = credentials.CheckContextName(f.name)
		}
		return false, err
	}
	f.dir = old.Dir
	const hint = "choose another name with --context, or add --force to back up and replace the existing credentials"
	switch {
	case old.Err != nil:
		err = old.Err
	case old.Config.ClusterID != clusterID:
		err = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "context %s belongs to cluster %s, but you are logging in to cluster %s", old.Name, old.Config.ClusterID, clusterID).Hint(hint)
	default:
		f.name = old.Name
		creds, loadErr := transport.LoadCredentials(filepath.Join(f.dir, "tls"))
		if loadErr != nil || !ends || transport.IsSSOLogin(creds.Identity()) || f.a.Now().After(creds.NotAfter()) {
			return false, nil
		}
		err = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s contains long-lived credentials from a token, which this login would replace with a 12-hour single sign-on session", f.dir).Hint(hint)
	}
	if f.force {
		err = nil
	}
	return true, err
}

// saveCredentials saves the login and selects its context. If replace is true, the old credentials
// are first moved to a backup.
func (f *loginFlow) saveCredentials(ctx context.Context, replace bool, file *credentials.ClientConfig, creds *transport.Credentials) error {
	if replace {
		kept, err := f.contexts.Backup(f.dir)
		if err != nil {
			return err
		}
		f.a.Eprintf("moved the previous credentials from %s to %s\n", f.dir, kept)
	}
	if err := credentials.Save(f.dir, file, creds); err != nil {
		return err
	}
	if f.name == "" {
		f.name = f.contexts.UnusedName(cmp.Or(fetchClusterName(ctx, file.Servers, creds), file.ClusterID), f.dir)
	}
	if err := credentials.SetContextName(f.dir, file.ClusterID, f.name); err != nil {
		return err
	}
	if err := f.contexts.Use(f.dir); err != nil {
		return err
	}
	if previous := f.contexts.Current(); previous != nil && previous.Dir != f.dir {
		f.a.Eprintf("switched to context %s; to switch back, run: llmos context use %s\n", f.name, previous.Name)
	}
	return nil
}

// fetchClusterName returns the cluster's name, or "" if the request fails.
func fetchClusterName(ctx context.Context, servers []string, creds *transport.Credentials) string {
	ctx, cancel := context.WithTimeout(ctx, clibase.ServerRefreshTimeout)
	defer cancel()
	c := client.New(servers, func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	})
	defer c.Close()
	status, _ := c.GetStatus(ctx, &pb.GetStatusRequest{Local: true})
	return status.GetName()
}
