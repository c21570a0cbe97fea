package advertise

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file detects host names that resolve to a loopback address. Debian and Ubuntu map the host's
// own name to 127.0.1.1, so other hosts cannot reach a member that listens on that name.

// lookupFunc has the signature of net.Resolver.LookupNetIP.
type lookupFunc func(ctx context.Context, network, host string) ([]netip.Addr, error)

// WarnAboutLoopbackNames logs a warning for each of the two settings that names a host with a
// loopback address. Such a name is not an error, because a single-host cluster works with it.
func WarnAboutLoopbackNames(log *slog.Logger, advertise, listen string) {
	for _, setting := range [][2]string{{"listen", listen}, {"advertise", advertise}} {
		if f := checkHostName(setting[0], setting[1], net.DefaultResolver.LookupNetIP); f != nil {
			log.Warn(f.Fault.Message+"; "+f.Fault.Hint, setting[0], setting[1])
		}
	}
}

// checkHostName checks the value of a flag, which is HOST or HOST:PORT. It ignores a failed lookup,
// which the listener reports.
func checkHostName(flag, value string, lookup lookupFunc) *fault.Error {
	host, _ := configuredHostPort(value, "")
	if _, err := netip.ParseAddr(host); err == nil || host == "" || isLocalhost(host) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), routeLookupTimeout)
	defer cancel()
	addrs, err := lookup(ctx, "ip", host)
	if err != nil || len(addrs) == 0 {
		return nil
	}
	// Like package net, use the first IPv4 address if there is one.
	addr := addrs[max(slices.IndexFunc(addrs, func(a netip.Addr) bool { return a.Unmap().Is4() }), 0)].Unmap()
	if !addr.IsLoopback() {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the host name %s resolves to the loopback address %s, which other hosts cannot reach", host, addr).At(flag, 0).
		Hint("set --%s to this host's IP address, or correct the name in /etc/hosts; for a single-host cluster, use %s in place of the name", flag, addr)
}

// isLocalhost reports whether host is a conventional name of the loopback address.
func isLocalhost(host string) bool {
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	return strings.HasPrefix(host, "localhost") || strings.HasSuffix(host, ".localhost") || host == "ip6-localhost" || host == "ip6-loopback"
}
