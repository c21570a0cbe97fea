package accesscmd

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
func (f *LoginFlow) existingContext(clusterID string) *credentials.Context {
	if f.Name != "" && f.Name != clusterID {
		return f.Contexts.Named(f.Name)
	}
	if c := f.Contexts.OfCluster(clusterID); c != nil {
		return c
	}
	if c := f.Contexts.Current(); c != nil && (f.force || c.Err != nil) {
		return c
	}
	return nil
}

// CheckExistingCredentials chooses the context, and reports whether the context has credentials that
// must be backed up before the login. Replacing such credentials is an error without --force.
//
// ends is true for an SSO login, which expires. An SSO login does not silently replace a renewable
// certificate, which may be the only way to reach the cluster while the identity provider is down.
func (f *LoginFlow) CheckExistingCredentials(clusterID string, ends bool) (replace bool, err error) {
	old := f.existingContext(clusterID)
	if old == nil {
		if f.Dir = f.Contexts.NewDir(clusterID); f.Name != "" {
			err = credentials.CheckContextName(f.Name)
		}
		return false, err
	}
	f.Dir = old.Dir
	const hint = "choose another name with --context, or add --force to back up and replace the existing credentials"
	switch {
	case old.Err != nil:
		err = old.Err
	case old.Config.ClusterID != clusterID:
		err = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "context %s belongs to cluster %s, but you are logging in to cluster %s", old.Name, old.Config.ClusterID, clusterID).Hint(hint)
	default:
		f.Name = old.Name
		creds, loadErr := transport.LoadCredentials(filepath.Join(f.Dir, "tls"))
		if loadErr != nil || !ends || transport.IsSSOLogin(creds.Identity()) || f.A.Now().After(creds.NotAfter()) {
			return false, nil
		}
		err = fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s contains long-lived credentials from a token, which this login would replace with a 12-hour single sign-on session", f.Dir).Hint(hint)
	}
	if f.force {
		err = nil
	}
	return true, err
}

// SaveCredentials saves the login and selects its context. If replace is true, the old credentials
// are first moved to a backup.
func (f *LoginFlow) SaveCredentials(ctx context.Context, replace bool, file *credentials.ClientConfig, creds *transport.Credentials) error {
	if replace {
		kept, err := f.Contexts.Backup(f.Dir)
		if err != nil {
			return err
		}
		f.A.Eprintf("moved the previous credentials from %s to %s\n", f.Dir, kept)
	}
	if err := credentials.Save(f.Dir, file, creds); err != nil {
		return err
	}
	if f.Name == "" {
		f.Name = f.Contexts.UnusedName(cmp.Or(fetchClusterName(ctx, file.Servers, creds), file.ClusterID), f.Dir)
	}
	if err := credentials.SetContextName(f.Dir, file.ClusterID, f.Name); err != nil {
		return err
	}
	if err := f.Contexts.Use(f.Dir); err != nil {
		return err
	}
	if previous := f.Contexts.Current(); previous != nil && previous.Dir != f.Dir {
		f.A.Eprintf("switched to context %s; to switch back, run: llmos context use %s\n", f.Name, previous.Name)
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
