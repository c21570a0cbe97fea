package oidc

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/coreos/go-oidc/v3/oidc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	requestTimeout   = 4 * time.Second // per request; two requests must fit in the timeout of a forwarded call
	maxResponseBytes = 1 << 20
	maxDisplayRunes  = 200 // maximum length of provider-supplied text in an error message
)

// Provider is an identity provider whose endpoints have been discovered.
type Provider struct {
	*oidc.Provider
	settings   *pb.IdentityProvider
	client     *http.Client
	clockSkew  time.Duration // provider's clock minus the local clock, from the last Date header
	lastStatus int           // HTTP status of the last response
}

// ValidateCAPEM returns an error if text is not empty and contains no PEM certificate.
func ValidateCAPEM(text string) error {
	if text != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(text)) {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the value contains no PEM certificate").
			Hint("use the contents of the CA's PEM file, not the file name: write \"ca: |\" and indent the contents on the following lines").At("provider.ca", 0)
	}
	return nil
}

// Discover fetches a provider's discovery document.
func Discover(ctx context.Context, p *pb.IdentityProvider) (*Provider, error) {
	base := http.DefaultTransport.(*http.Transport).Clone()
	base.DisableKeepAlives = true // a login makes only a few requests, seconds apart
	if p.GetCaPem() != "" {
		base.TLSClientConfig.RootCAs = x509.NewCertPool()
		base.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(p.CaPem))
	}
	found := &Provider{settings: p}
	found.client = &http.Client{Timeout: requestTimeout, Transport: restrictedTransport{base, found}}
	var err error
	if found.Provider, err = oidc.NewProvider(found.ClientContext(ctx), p.GetIssuer()); err != nil {
		return nil, found.discoveryError(err)
	}
	return found, nil
}

// ClientContext returns a context that makes the OIDC and OAuth2 libraries use this provider's HTTP
// client.
func (p *Provider) ClientContext(ctx context.Context) context.Context {
	return oidc.ClientContext(ctx, p.client)
}

// discoveryError converts a discovery failure to a user-facing error.
func (p *Provider) discoveryError(err error) error {
	issuer := p.settings.GetIssuer()
	if other, ok := errors.AsType[*oidc.IssuerMismatchError](err); ok {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the identity provider at %s reports a different issuer URL, %s", issuer, SanitizeForTerminal(other.Discovered)).
			Hint("ask an administrator to set provider.issuer in the access policy to the provider's exact issuer URL; to see the policy, run: llmos access show")
	}
	f := fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the identity provider at %s returned an invalid OIDC discovery response: %s", issuer, SanitizeForTerminal(err.Error()))
	var netErr interface{ Timeout() bool } // matches only errors from the HTTP client
	if errors.As(err, &netErr) {
		f = fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot reach the identity provider at %s: %s", issuer, SanitizeForTerminal(err.Error()))
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return f.Hint("ask an administrator to set provider.ca in the access policy to the provider's CA certificate; to see the policy, run: llmos access show")
	}
	return f.Hint("try again; while the identity provider is down, administrators can log in with a token")
}

// SanitizeForTerminal prepares untrusted text for display in a terminal. It replaces newlines and
// other unprintable characters with spaces and truncates long text.
func SanitizeForTerminal(text string) string {
	shown := []rune(strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text[:min(len(text), 8*maxDisplayRunes)]))
	if len(shown) > maxDisplayRunes {
		return string(shown[:maxDisplayRunes]) + "..."
	}
	return strings.TrimSpace(string(shown))
}

// restrictedTransport requires HTTPS for every non-loopback URL, including URLs from the discovery
// document, and limits the size of responses.
type restrictedTransport struct {
	http.RoundTripper
	provider *Provider
}

// RoundTrip implements http.RoundTripper. It also records the status and the provider's clock skew.
func (t restrictedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme != "https" && !isLoopbackHost(r.URL.Hostname()) {
		return nil, fmt.Errorf("the identity provider's URL %s does not use HTTPS", SanitizeForTerminal(r.URL.Redacted()))
	}
	resp, err := t.RoundTripper.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	t.provider.lastStatus = resp.StatusCode
	if date, err := http.ParseTime(resp.Header.Get("Date")); err == nil {
		t.provider.clockSkew = time.Until(date)
	}
	resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponseBytes)
	return resp, nil
}
