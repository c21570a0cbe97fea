// Package consoleproxy is the loopback proxy that `llmos console` and `llmos dev` run for the web console.
// It serves the console's pages, signs in a browser with a one-time code, and forwards API requests to a reachable
// server with the user's client certificate. The servers authorize each request.
package consoleproxy

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	console "llmos/server/web/console"
	"llmos/transport"
)

const (
	// hostname is the name at which browsers reach the proxy. Cookies are not scoped by port, so
	// with 127.0.0.1 a browser would send the session cookie to every other local service.
	hostname = "llmos.localhost"

	cookieName  = "__Host-llmos"
	sessionPath = "/session"
	apiPath     = "/api/"

	dialTimeout           = 2 * time.Second // per server, before trying the next
	readHeaderTimeout     = 10 * time.Second
	responseHeaderTimeout = 45 * time.Second // the API's longest wait is 30 s
	idleTimeout           = 2 * time.Minute
	shutdownTimeout       = time.Second // for in-flight requests at shutdown
	maxLoginBodyBytes     = 1 << 10
	maxHeaderBytes        = 32 << 10
	maxIdleConns          = 16
)

// Config configures a Proxy.
type Config struct {
	Creds    *transport.Credentials
	Servers  func() []string // returns server addresses in order of preference
	ReadOnly bool            // reject changes and exec sessions
	Now      func() time.Time
}

// Proxy is an HTTP handler that serves the console and forwards the API requests of signed-in
// browsers.
type Proxy struct {
	Config
	sessions     sessionStore
	crossOrigin  *http.CrossOriginProtection
	reverseProxy *httputil.ReverseProxy
}

// New returns a Proxy with no login codes or sessions.
func New(c Config) *Proxy {
	d := &Proxy{Config: c, crossOrigin: http.NewCrossOriginProtection()}
	d.sessions.now = c.Now
	d.reverseProxy = &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "https", Host: hostname}) // a placeholder; dialAnyServer picks the server
			r.Out.Header.Del("Cookie")
			r.Out.Header.Del("Authorization")
			r.Out.Header.Del("Origin") // already checked, and would not match the server's host
			r.Out.Header.Del("Sec-Fetch-Site")
		},
		Transport:     &http.Transport{DialTLSContext: d.dialAnyServer, ResponseHeaderTimeout: responseHeaderTimeout, IdleConnTimeout: idleTimeout, MaxIdleConnsPerHost: maxIdleConns, DisableCompression: true},
		FlushInterval: -1, // flush streamed responses immediately
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			writeError(w, http.StatusServiceUnavailable, noServerReachableError(err))
		},
		ErrorLog: log.New(io.Discard, "", 0), // the console shows the errors
	}
	return d
}

// Serve serves HTTP on l until ctx is canceled.
func (p *Proxy) Serve(ctx context.Context, l net.Listener) error {
	srv := &http.Server{Handler: p, ReadHeaderTimeout: readHeaderTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes, ErrorLog: log.New(io.Discard, "", 0)}
	stop := context.AfterFunc(ctx, func() {
		last, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
		defer cancel()
		if srv.Shutdown(last) != nil {
			_ = srv.Close()
		}
	})
	defer stop()
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// NewLoginURL returns a single-use login URL for the proxy that listens at l.
func (p *Proxy) NewLoginURL(l net.Addr) string {
	_, port, _ := net.SplitHostPort(l.String())
	return "http://" + net.JoinHostPort(hostname, port) + "/#" + p.sessions.newLoginCode()
}

// dialAnyServer connects to the first reachable server. It ignores the address argument, which is a
// placeholder.
func (p *Proxy) dialAnyServer(ctx context.Context, _, _ string) (net.Conn, error) {
	var first error
	for _, addr := range p.Servers() {
		one, cancel := context.WithTimeout(ctx, dialTimeout)
		conn, err := transport.DialMember(one, addr, transport.ProtoHTTP, p.Creds, pb.MemberRole_MEMBER_ROLE_SERVER, "")
		cancel()
		if err == nil {
			return conn, nil
		}
		if first == nil {
			first = err
		}
	}
	if first == nil {
		first = errors.New("no server address is configured")
	}
	return nil, first
}

func noServerReachableError(err error) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot reach any llmos server: %w", err).Hint("to check which servers are reachable, run: llmos status")
}

func deniedErrorf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, format, args...)
}

// writeError writes err in the error format of the HTTP API.
func writeError(w http.ResponseWriter, status int, err error) {
	f := fault.From(err).Fault
	if status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	writeJSON(w, status, map[string]any{"error": map[string]any{"kind": f.Kind.String(), "message": strings.ToValidUTF8(f.Message, "\uFFFD"), "hint": f.Hint, "field": f.Field, "line": f.Line}})
}

func writeJSON(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // fails only if the client has disconnected
}

// ServeHTTP implements http.Handler. It rejects cross-origin requests and requests for any host
// other than llmos.localhost.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if host := (&url.URL{Host: r.Host}).Hostname(); !strings.EqualFold(host, hostname) {
		// Another host name may indicate a DNS rebinding attack.
		writeError(w, http.StatusMisdirectedRequest, deniedErrorf("the console does not accept requests for the hostname %s", fault.Quoted(host)).Hint("open http://%s with the port that llmos console prints", hostname))
		return
	}
	if p.crossOrigin.Check(r) != nil || isCrossOriginWebSocket(r) {
		writeError(w, http.StatusForbidden, deniedErrorf("cross-origin requests to the console are not allowed").Hint("open the console directly in your browser"))
		return
	}
	switch {
	case r.URL.Path == sessionPath && r.Method == http.MethodPost:
		p.handleLogin(w, r)
	case console.TryServe(w, r):
	case !p.sessions.hasValidSession(r):
		writeError(w, http.StatusUnauthorized, deniedErrorf("this browser is not signed in").Hint("run llmos console, and open the link that the command prints"))
	case r.URL.Path == sessionPath && r.Method == http.MethodGet:
		id := p.Creds.Identity()
		writeJSON(w, http.StatusOK, map[string]any{"user": id.MemberID, "cluster_id": id.ClusterID, "read_only": p.ReadOnly})
	case !strings.HasPrefix(r.URL.Path, apiPath):
		writeError(w, http.StatusNotFound, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no page %s", fault.Quoted(r.URL.Path)))
	case p.ReadOnly && isMutatingRequest(r):
		writeError(w, http.StatusForbidden, deniedErrorf("this console is read-only").Hint("to make changes, run llmos console without --read-only"))
	default:
		p.reverseProxy.ServeHTTP(w, r)
	}
}

// isCrossOriginWebSocket reports whether r is a WebSocket handshake from another origin. Browsers
// send such handshakes without a CORS preflight.
func isCrossOriginWebSocket(r *http.Request) bool {
	from := r.Header.Get("Origin")
	if from == "" || !strings.EqualFold(r.Header.Get("Upgrade"), "websocket") {
		return false
	}
	u, err := url.Parse(from)
	return err != nil || !strings.EqualFold(u.Host, r.Host)
}

// isMutatingRequest reports whether r could change the cluster. A plan request is a POST but
// changes nothing. An exec request is a GET but can run any command.
func isMutatingRequest(r *http.Request) bool {
	read := r.Method == http.MethodGet || r.Method == http.MethodHead
	return !read && !strings.HasSuffix(r.URL.Path, "/jobs:plan") || strings.HasSuffix(r.URL.Path, ":exec")
}

// handleLogin exchanges a login code for a session cookie.
func (p *Proxy) handleLogin(w http.ResponseWriter, r *http.Request) {
	var body struct {
		Code string `json:"code"`
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxLoginBodyBytes)).Decode(&body); err != nil {
		writeError(w, http.StatusBadRequest, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the login code from the request: %w", err))
		return
	}
	secret, ok := p.sessions.redeemLoginCode(body.Code)
	if !ok {
		writeError(w, http.StatusForbidden, deniedErrorf("this login link was already used or is more than %d minutes old", loginCodeTTL/time.Minute).Hint("to get a new link, run: llmos console"))
		return
	}
	http.SetCookie(w, &http.Cookie{Name: cookieName, Value: secret, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode, MaxAge: int(sessionTTL / time.Second)})
	w.WriteHeader(http.StatusNoContent)
}
