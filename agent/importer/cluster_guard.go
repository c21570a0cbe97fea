package importer

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/proto/importsource"
)

// This file keeps a member's import away from the hosts of the cluster. Tasks listen there, and a queue's
// network policy would otherwise not apply to an import.

const (
	maxConcurrentLookups = 32
	clusterLookupTimeout = 10 * time.Second
)

// memberTransport sends the requests of an import whose caller is not a cluster operator.
type memberTransport struct {
	mirrors map[string]bool // by host and port
	guarded http.RoundTripper
}

// newMemberTransport returns a transport that rejects this host and the given addresses and names, except
// for the mirrors in the agent's environment.
func newMemberTransport(ctx context.Context, clusterHosts []string) *memberTransport {
	blocked := resolveHosts(ctx, clusterHosts)
	check := func(to netip.Addr) error {
		if err := rejectOwnHostAddr(to); err != nil || !blocked[withoutZone(to)] {
			return err
		}
		return blockedAddrError(withoutZone(to).String() + " is an address of a node or a server of the cluster; " +
			"an administrator can allow a mirror there with " + importsource.MirrorsEnv + " in the environment of the agents")
	}
	t := &memberTransport{mirrors: map[string]bool{}, guarded: newGuardedTransport(check, http.ProxyFromEnvironment)}
	for _, u := range listMirrors() {
		t.mirrors[originOf(u)] = true
	}
	return t
}

// RoundTrip implements http.RoundTripper.
func (t *memberTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if t.mirrors[originOf(req.URL)] {
		return operatorTransport.RoundTrip(req)
	}
	return t.guarded.RoundTrip(req)
}

// originOf returns the host and the port of a URL.
func originOf(u *url.URL) string {
	port := u.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443"}[u.Scheme]
	}
	return net.JoinHostPort(strings.ToLower(u.Hostname()), port)
}

func withoutZone(addr netip.Addr) netip.Addr { return addr.Unmap().WithZone("") }

// resolveHosts returns the addresses of hosts. It omits a name that this node cannot resolve.
func resolveHosts(ctx context.Context, hosts []string) map[netip.Addr]bool {
	ctx, cancel := context.WithTimeout(ctx, clusterLookupTimeout)
	defer cancel()
	found := map[netip.Addr]bool{}
	var mu sync.Mutex
	add := func(addrs ...netip.Addr) {
		mu.Lock()
		defer mu.Unlock()
		for _, addr := range addrs {
			found[withoutZone(addr)] = true
		}
	}
	var lookups sync.WaitGroup
	slots := make(chan struct{}, maxConcurrentLookups)
	for _, host := range hosts {
		if addr, err := netip.ParseAddr(host); err == nil {
			add(addr)
			continue
		}
		slots <- struct{}{}
		lookups.Go(func() {
			addrs, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
			add(addrs...)
			<-slots
		})
	}
	lookups.Wait()
	return found
}

// Transport returns the transport for an import from a registry. It sends plain HTTP only to this host and to mirrors,
// because the requests have passwords. clusterHosts applies only to a member.
func Transport(ctx context.Context, isMember bool, clusterHosts []string) http.RoundTripper {
	if isMember {
		return secureTransport{newMemberTransport(ctx, clusterHosts)}
	}
	return secureTransport{operatorTransport}
}

type secureTransport struct{ http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (t secureTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	addr, _ := netip.ParseAddr(req.URL.Hostname())
	isLocal := addr.IsLoopback() || req.URL.Hostname() == "localhost"
	if req.URL.Scheme == "http" && !isLocal && !IsPlainMirror(originOf(req.URL)) {
		return nil, http.ErrSchemeMismatch
	}
	return t.RoundTripper.RoundTrip(req)
}

// IsPlainMirror reports whether the agent's environment lists a mirror with plain HTTP at a host with an optional port.
func IsPlainMirror(host string) bool {
	wanted := originOf(&url.URL{Scheme: "http", Host: host})
	return slices.ContainsFunc(listMirrors(), func(u *url.URL) bool { return u.Scheme == "http" && originOf(u) == wanted })
}

func listMirrors() (mirrors []*url.URL) {
	for mirror := range strings.SplitSeq(os.Getenv(importsource.MirrorsEnv), ",") {
		if u, err := url.Parse(strings.TrimSpace(mirror)); err == nil && u.Host != "" {
			mirrors = append(mirrors, u)
		}
	}
	return mirrors
}

// BlockedReason returns why a transport of this package has refused to connect, or "" if err has another cause.
func BlockedReason(err error) string {
	blocked, _ := errors.AsType[blockedAddrError](err)
	return string(blocked)
}
