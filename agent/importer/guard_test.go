package importer

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"sync/atomic"
	"testing"
)

// mockProxy is a loopback proxy that responds to every request itself and forwards nothing.
type mockProxy struct {
	url             *url.URL
	dials, requests atomic.Int32
}

// newProxiedClient returns a download client that can connect only to a new mock proxy. The client
// uses no DNS server.
func newProxiedClient(t *testing.T, check func(netip.Addr) error) (*http.Client, *mockProxy) {
	p := &mockProxy{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.requests.Add(1)
		if to := r.URL.Query().Get("redirect"); to != "" {
			http.Redirect(w, r, to, http.StatusFound)
		}
	}))
	t.Cleanup(server.Close)
	p.url, _ = url.Parse(server.URL)
	guard := newGuardedTransport(check, func(r *http.Request) (*url.URL, error) {
		if r.URL.Host == p.url.Host { // as with NO_PROXY
			return nil, nil
		}
		return p.url, nil
	})
	guard.lookup = func(_ context.Context, _, host string) ([]netip.Addr, error) {
		if host == "mixed.test" {
			return []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("169.254.0.9")}, nil
		}
		return nil, errors.New("no such host")
	}
	for _, transport := range []*http.Transport{guard.direct, guard.proxied} {
		dial := transport.DialContext
		transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			if p.dials.Add(1); address != p.url.Host {
				return nil, errors.New("the test connects only to the mock proxy")
			}
			return dial(ctx, network, address)
		}
	}
	return newDownloadClient(guard), p
}

// blockedReason requests address and returns the guard's reason for rejecting it, or "".
func blockedReason(t *testing.T, client *http.Client, address string) string {
	t.Helper()
	resp, err := client.Get(address)
	if blocked := blockedAddrError(""); errors.As(err, &blocked) {
		return string(blocked)
	}
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	return ""
}

func TestImportViaProxyRejectsForbiddenHostBeforeConnecting(t *testing.T) {
	const (
		linkLocal = "169.254.0.9 is a link-local address"
		ownHost   = " is an address of the node itself; downloading from the node requires the operator role for the whole cluster (/)"
		notation  = " is neither a host name nor an IP address in standard notation"
	)
	client, proxy := newProxiedClient(t, rejectOwnHostAddr)
	for host, want := range map[string]string{
		"169.254.0.9": linkLocal, "169.254.0.9.:81": linkLocal, "[::ffff:169.254.0.9]": linkLocal, "１６９.254.0.9": linkLocal, "mixed.test": linkLocal,
		"[fe80::9]": "fe80::9 is a link-local address", "127.0.0.2": "127.0.0.2" + ownHost, "a.LOCALHOST": "::1" + ownHost,
		"2130706433": "2130706433" + notation, "127.1": "127.1" + notation, "0x7f000001": "0x7f000001" + notation,
	} {
		for _, scheme := range []string{"http://", "https://"} {
			if got := blockedReason(t, client, scheme+host+"/file"); got != want {
				t.Errorf("the request for %s%s was blocked with the reason %q, want %q", scheme, host, got, want)
			}
		}
	}
	if n := proxy.dials.Load(); n != 0 {
		t.Errorf("the client dialed %d times, want 0", n)
	}
}

func TestImportViaProxyRejectsRedirectToForbiddenHost(t *testing.T) {
	client, proxy := newProxiedClient(t, rejectLinkLocalAddr)
	got := blockedReason(t, client, "http://files.test/?redirect=http://169.254.0.9/")
	if n := proxy.requests.Load(); got != "169.254.0.9 is a link-local address" || n != 1 {
		t.Errorf("the redirect was blocked with the reason %q after %d requests, want a link-local rejection after 1", got, n)
	}
}

func TestImportMayUseLocalProxyButNotDownloadFromItsAddress(t *testing.T) {
	client, proxy := newProxiedClient(t, rejectOwnHostAddr)
	if got := blockedReason(t, client, "http://files.test/file"); got != "" {
		t.Errorf("a request through the proxy was blocked with the reason %q, want it allowed", got)
	}
	if got := blockedReason(t, client, proxy.url.String()); got == "" || proxy.requests.Load() != 1 {
		t.Errorf("a request for the proxy's own address was not rejected; the proxy received %d requests", proxy.requests.Load())
	}
}
