package importer

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/idna"
)

// This file restricts the addresses that an import can reach, with or without an HTTP proxy.

// proxiedLookupTimeout limits the DNS lookup of a proxied request's host. A node behind a proxy may
// have no DNS server for external names.
const proxiedLookupTimeout = 2 * time.Second

// blockedAddrError explains why a connection to an address is not allowed.
type blockedAddrError string

func (e blockedAddrError) Error() string { return string(e) }

func rejectLinkLocalAddr(to netip.Addr) error {
	if to = to.Unmap(); to.IsLinkLocalUnicast() {
		return blockedAddrError(to.String() + " is a link-local address")
	}
	return nil
}

// rejectOwnHostAddr rejects link-local addresses and this host's addresses, where services may
// trust any local client.
func rejectOwnHostAddr(to netip.Addr) error {
	if err := rejectLinkLocalAddr(to); err != nil {
		return err
	}
	to = to.Unmap().WithZone("")
	hostAddrs, err := net.InterfaceAddrs()
	if to.IsLoopback() || to.IsUnspecified() || slices.ContainsFunc(hostAddrs, func(a net.Addr) bool { return strings.HasPrefix(a.String(), to.String()+"/") }) {
		return blockedAddrError(to.String() + " is an address of the node itself; downloading from the node requires the operator role for the whole cluster (/)")
	}
	return err
}

// guardedTransport checks the target of every request, including redirects. A direct request is
// checked when the transport dials, so a changing DNS record cannot evade the check. A proxied
// request is checked by the host in its URL, and the proxy's own address is exempt.
type guardedTransport struct {
	check           func(netip.Addr) error
	proxy           func(*http.Request) (*url.URL, error)
	lookup          func(ctx context.Context, network, host string) ([]netip.Addr, error)
	direct, proxied *http.Transport
}

func newGuardedTransport(check func(netip.Addr) error, proxy func(*http.Request) (*url.URL, error)) *guardedTransport {
	checkDial := func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		return check(to.Addr())
	}
	direct := newPooledTransport(&net.Dialer{Timeout: dialTimeout, Control: checkDial})
	proxied := newPooledTransport(&net.Dialer{Timeout: dialTimeout})
	proxied.Proxy = proxy
	return &guardedTransport{check: check, proxy: proxy, lookup: net.DefaultResolver.LookupNetIP, direct: direct, proxied: proxied}
}

// newPooledTransport returns an HTTP/1.1 transport, so that each stream has its own connection.
func newPooledTransport(dialer *net.Dialer) *http.Transport {
	return &http.Transport{DisableCompression: true, DialContext: dialer.DialContext, MaxIdleConnsPerHost: maxImportStreams, IdleConnTimeout: idleConnTimeout}
}

// RoundTrip implements http.RoundTripper for requests without a body.
func (t *guardedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	proxy, err := t.proxy(req)
	if err != nil {
		return nil, err
	}
	if proxy == nil {
		return t.direct.RoundTrip(req)
	}
	if err := t.checkProxiedHost(req.Context(), req.URL.Hostname()); err != nil {
		return nil, err
	}
	return t.proxied.RoundTrip(req)
}

// checkProxiedHost checks every address of host. It allows a name that this node cannot resolve,
// because the proxy may be able to.
func (t *guardedTransport) checkProxiedHost(ctx context.Context, host string) error {
	if ascii, err := idna.Lookup.ToASCII(host); err == nil { // net/http sends this form to the proxy
		host = ascii
	}
	name := strings.ToLower(strings.TrimRight(host, "."))
	if addr, err := netip.ParseAddr(name); err == nil {
		return t.check(addr)
	}
	lastLabel := name[strings.LastIndexByte(name, '.')+1:]
	if lastLabel == "localhost" {
		return t.check(netip.IPv6Loopback())
	}
	// A proxy may read 2130706433, 0x7f.1 or a percent-encoded name as an IP address.
	if strings.Trim(lastLabel, "0123456789") == "" || strings.HasPrefix(lastLabel, "0x") || strings.ContainsAny(name, "%:") {
		return blockedAddrError(host + " is neither a host name nor an IP address in standard notation")
	}
	ctx, cancel := context.WithTimeout(ctx, proxiedLookupTimeout)
	defer cancel()
	addrs, _ := t.lookup(ctx, "ip", host)
	for _, addr := range addrs {
		if err := t.check(addr); err != nil {
			return err
		}
	}
	return nil
}
