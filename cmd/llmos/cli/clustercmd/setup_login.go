package clustercmd

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/cmd/llmos/cli/accesscmd"
	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	"llmos/cmd/llmos/setup"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// This file logs the user in to the cluster of `llmos setup`.

const (
	setupDialTimeout = 3 * time.Second
	firstTunnelPort  = 17300 // in the suggested ssh command
)

// loginAfterSetup logs the user in unless the user has a valid login, and saves the addresses at
// which this machine reaches the servers. It reports whether there is such an address.
//
// The login goes through SSH if necessary. A user therefore always has a context, which keeps a
// later setup from creating a second cluster by accident.
func loginAfterSetup(ctx context.Context, a *clibase.App, r *setup.Runner, c setup.Cluster, clientDir string) (reachable bool, err error) {
	contexts, err := a.ListContexts(clientDir)
	if err != nil {
		return false, err
	}
	direct := reachableServerAddrs(ctx, r.SSH, c)
	if saved := contexts.OfCluster(c.Status.ClusterId); saved != nil {
		if file, creds, err := credentials.Load(saved.Dir); err == nil && a.Now().Before(creds.NotAfter()) {
			if addServerAddrs(file, direct, c.Status) {
				err = file.Write(saved.Dir)
			}
			return len(direct) > 0, err
		}
	}
	flow := &accesscmd.LoginFlow{A: a, Contexts: contexts}
	replace, err := flow.CheckExistingCredentials(c.Status.ClusterId, false)
	if err != nil {
		return false, err
	}
	// A local account name could belong to another user of the cluster, who would become an administrator.
	id := accesscmd.NewUserID()
	text, err := r.CreateAdminToken(ctx, "setup-"+strings.TrimPrefix(id, "u-"))
	if err != nil {
		return false, err
	}
	token, err := transport.ParseToken(text)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, accesscmd.LoginTimeout)
	defer cancel()
	addrs := slices.Clone(direct)
	for _, s := range c.Status.Servers {
		local, err := r.SSH.Tunnel(ctx, c.JumpHost, s.Addr)
		if err != nil {
			return false, err
		}
		addrs = append(addrs, local)
	}
	request := transport.JoinRequest{Addrs: addrs, Token: token, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: id}
	joined, err := transport.Join(ctx, request)
	if err != nil {
		return false, fault.From(fmt.Errorf("cannot log in: %w", err)).Hint("allow this machine to reach port 7300 of the servers, or allow TCP forwarding in sshd; then run the same command again")
	}
	if len(direct) == 0 {
		flow.Name = contexts.UnusedName(c.Status.Name, flow.Dir) // SaveCredentials would request the name
	}
	file := &credentials.ClientConfig{ClusterID: joined.ClusterID, Servers: joined.ServerAddrs}
	addServerAddrs(file, direct, c.Status)
	if err := flow.SaveCredentials(ctx, replace, file, joined.Credentials); err != nil {
		return false, err
	}
	a.Printf("logged in to cluster %s\n", joined.ClusterID)
	return len(direct) > 0, nil
}

// addServerAddrs adds reachable addresses to file, and reports whether any address was new.
func addServerAddrs(file *credentials.ClientConfig, reachable []string, status *pb.ClusterStatus) (changed bool) {
	for _, addr := range reachable {
		if slices.Contains(file.Servers, addr) {
			continue
		}
		file.Servers, changed = slices.Insert(file.Servers, 0, addr), true
		if !slices.ContainsFunc(status.Servers, func(s *pb.ServerStatus) bool { return s.Addr == addr }) {
			file.External = append(file.External, addr)
		}
	}
	return changed
}

// reachableServerAddrs returns an address for each server that accepts connections from this
// machine. It tries the server's SSH address first, because the advertised address is often private.
func reachableServerAddrs(ctx context.Context, ssh *setup.SSH, c setup.Cluster) []string {
	found := make([]string, len(c.Status.Servers))
	var wg sync.WaitGroup
	for i, s := range c.Status.Servers {
		wg.Go(func() {
			candidates := []string{s.Addr}
			if t, listed := c.Hosts[s.Id]; listed {
				_, port, _ := net.SplitHostPort(s.Addr)
				if name := ssh.HostName(ctx, t); name != "" {
					candidates = []string{net.JoinHostPort(name, port), s.Addr}
				}
			}
			for _, addr := range candidates {
				if conn, err := (&net.Dialer{Timeout: setupDialTimeout}).DialContext(ctx, "tcp", addr); err == nil {
					conn.Close()
					found[i] = addr
					return
				}
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(found, func(addr string) bool { return addr == "" })
}

// showTunnelHint explains how to use a cluster whose servers this machine cannot reach.
func showTunnelHint(a *clibase.App, ssh *setup.SSH, c setup.Cluster) {
	forwards, local := []string{"-N"}, []string{}
	for i, s := range c.Status.Servers {
		local = append(local, fmt.Sprintf("127.0.0.1:%d", firstTunnelPort+i))
		forwards = append(forwards, "-L", local[i]+":"+s.Addr)
	}
	a.EprintData("warning: this machine cannot connect to the servers; open TCP port 7300 in the firewall, or use an SSH tunnel:\n  %s\n  llmos status --server %s\n",
		ssh.CommandLine(c.JumpHost, forwards...), strings.Join(local, ","))
}
