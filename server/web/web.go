// Package web serves the public API as HTTP and JSON under /api/v1, on the same port as gRPC. The
// HTTP annotations of the RPCs define the routes and the OpenAPI document. LocalInvoker passes
// each request to the gRPC handler through the same interceptors, so authorization, forwarding and
// auditing are identical for both protocols.
//
// The package adds bearer tokens and browser sessions, single sign-on, job file uploads, field
// masks, text logs, resumable streams, exec over WebSocket and cross-origin protection.
package web

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"llmos/fsm/state"
	"llmos/server/web/console"
	"llmos/transport"
)

// Limits on HTTP clients.
const (
	readHeaderTimeout     = 10 * time.Second
	readBodyTimeout       = time.Minute
	idleTimeout           = 2 * time.Minute  // between two requests on a connection
	writeTimeout          = 30 * time.Second // how long a client may leave response data unread
	callTimeout           = 30 * time.Second // for a unary call
	longCallTimeout       = 10 * time.Minute // for long-running RPCs, and for job files, whose inputs may need a download
	pageLoadGrace         = 10 * time.Second // how long an unauthenticated client may reuse an HTTP/2 connection
	maxHeaderBytes        = 32 << 10
	maxBodyBytes          = 4 << 20         // per request; larger than any valid job
	maxBodyObjects        = 200_000         // per request; the 2 bytes {} can become a message of 500 bytes
	maxHTTP2Streams       = 128             // per connection
	maxOpenStreams        = 1024            // streaming responses for all users
	maxOpenStreamsPerUser = 64              // streaming responses per member ID
	maxConcurrentParses   = 2               // job files that the server parses at the same time
	shutdownTimeout       = 2 * time.Second // grace period for requests when the server stops
)

// Source is the interface through which the HTTP API uses the server.
type Source interface {
	// LocalState returns this server's state. StateChanged returns a channel that is closed when
	// there is a newer state.
	LocalState() *state.State
	StateChanged() <-chan struct{}
	// Leader returns this server's view of the leader.
	Leader() (id, addr string, isMe bool)
	// Stopping returns a channel that is closed when this server starts to shut down.
	Stopping() <-chan struct{}
	ClusterID() string
	Now() time.Time
	// SessionKey returns the key that signs session cookies. The key is the same on every server.
	SessionKey() []byte
	// AuditHTTPAuthFailure records a failed authentication. failure is a Failure constant of package
	// audit, and tokenID may be empty.
	AuditHTTPAuthFailure(host, failure, tokenID string)
}

// Serve serves the HTTP API and the web console until ctx ends. listener must come from
// Port.Listener(transport.ProtoHTTP).
func Serve(ctx context.Context, listener net.Listener, services *LocalInvoker, src Source, log *slog.Logger) {
	srv := &http.Server{
		Handler: newHandler(services, src), ReadHeaderTimeout: readHeaderTimeout, IdleTimeout: idleTimeout, WriteTimeout: callTimeout + writeTimeout, MaxHeaderBytes: maxHeaderBytes,
		ConnContext: func(ctx context.Context, _ net.Conn) context.Context {
			return context.WithValue(ctx, connectedAtKey{}, time.Now())
		},
		HTTP2:    &http.HTTP2Config{MaxConcurrentStreams: maxHTTP2Streams},
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug), // otherwise anyone who can reach the port could flood the log
	}
	ended := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(ended)
		last, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
		defer cancel()
		if srv.Shutdown(last) != nil {
			_ = srv.Close()
		}
	})
	err := transport.ServeWeb(srv, listener)
	if !stop() {
		<-ended
	} else if !errors.Is(err, http.ErrServerClosed) {
		log.Error("the HTTP API server failed", "err", err)
	}
}

// apiHandler is the root HTTP handler.
type apiHandler struct {
	services        *LocalInvoker
	src             Source
	csrf            *http.CrossOriginProtection
	mux             *http.ServeMux
	routes          []*route
	streams         streamLimiter
	ssoSlots        chan struct{}          // holds one value for each sign-in request in progress
	parseSlots      chan struct{}          // holds one value for each job file that is being parsed
	openAPIDocument func() ([]byte, error) // built on first use
}

// newHandler returns the root HTTP handler. Requests must arrive through a transport.Port.
func newHandler(services *LocalInvoker, src Source) http.Handler {
	s := &apiHandler{services: services, src: src, csrf: http.NewCrossOriginProtection(), mux: http.NewServeMux(), routes: buildRouteTable()}
	s.streams.byUser, s.openAPIDocument = map[string]int{}, sync.OnceValues(func() ([]byte, error) { return buildOpenAPIDocument(s.routes) })
	s.ssoSlots = make(chan struct{}, maxConcurrentSSORequests)
	s.parseSlots = make(chan struct{}, maxConcurrentParses)
	s.registerRoutes()
	return s
}

// ServeHTTP authenticates a request and dispatches it. Console assets and login need no
// authentication. An unauthenticated client's connection is closed after the response, so that such
// clients cannot keep connections open. See inPageLoadGrace for the exception.
func (ah *apiHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", "default-src 'self'; frame-ancestors 'none'")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "private, no-cache") // revalidate cached responses by ETag
	if ah.csrf.Check(r) != nil {
		// A browser sends its client certificate with cross-origin requests too.
		writeErrorWithStatus(w, http.StatusForbidden, deniedf("cross-origin requests cannot modify the cluster").Hint("open the web console directly from this server"))
		return
	}
	who, err := ah.authenticate(r)
	if err != nil && !inPageLoadGrace(r) {
		h.Set("Connection", "close")
	}
	if console.TryServe(w, r) || ah.tryServeSSO(w, r) {
		return
	}
	if err != nil {
		ah.auditRejectedCredentials(r)
	}
	if r.URL.Path == sessionPath {
		ah.serveSession(w, r, who, err)
		return
	}
	if err != nil {
		h.Set("WWW-Authenticate", `Bearer realm="llmos"`)
		writeErrorWithStatus(w, http.StatusUnauthorized, err)
		return
	}
	r = r.WithContext(transport.ContextWithPeer(r.Context(), who, remoteAddr(r.RemoteAddr)))
	if _, pattern := ah.mux.Handler(r); pattern == "" {
		ah.serveNotFound(w, r)
		return
	}
	ah.mux.ServeHTTP(w, r)
}

// connectedAtKey is the context key for the time at which a request's connection was accepted.
type connectedAtKey struct{}

// inPageLoadGrace reports whether r arrived on a new HTTP/2 connection. A browser sends the requests
// of the sign-in page concurrently on one such connection. If the first response closes the
// connection, Chromium can fail the other requests without a retry, and the page stays blank.
// idleTimeout closes the connection if no later request arrives.
func inPageLoadGrace(r *http.Request) bool {
	connectedAt, ok := r.Context().Value(connectedAtKey{}).(time.Time)
	return ok && r.ProtoMajor == 2 && time.Since(connectedAt) < pageLoadGrace
}

// serveOpenAPI serves the OpenAPI document.
func (ah *apiHandler) serveOpenAPI(w http.ResponseWriter, r *http.Request) {
	body, err := ah.openAPIDocument()
	if err != nil {
		writeError(w, err)
	} else if !respondIfNotModified(w, r, body) {
		writeJSON(w, http.StatusOK, body)
	}
}
