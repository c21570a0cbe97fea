package taskapi

import (
	"context"
	"encoding/base64"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// A task's cluster API requests are proxied to a server together with the task ID, and the server
// authorizes them as the job's owner. HTTP clients use paths under httpAPIPrefix. gRPC clients
// first upgrade their connection at grpcUpgradePath.
const (
	httpAPIPrefix       = "/api/v1/"
	grpcUpgradePath     = "/v1/cluster"
	grpcUpgradeProtocol = "llmos-calls"

	clusterServicePrefix = "/llmos.v1.ClusterService/"

	proxiedPerSecond  = 500 // per task; additional requests wait
	proxiedBurst      = 500
	maxGRPCStreams    = 100 // per gRPC connection
	serverIdleTimeout = time.Minute
)

// clusterProxy proxies the cluster API requests of all tasks on the node.
type clusterProxy struct {
	httpProxy, grpcProxy *httputil.ReverseProxy
	server               *http.Server
	upgraded             *upgradedConnListener
}

// getOrStartProxy returns the node's proxy, starting it on first use.
func (s *Server) getOrStartProxy() *clusterProxy {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clusterProxy == nil {
		r := &clusterProxy{upgraded: &upgradedConnListener{conns: make(chan net.Conn), closed: make(chan struct{})}}
		r.httpProxy, r.grpcProxy = s.newReverseProxy(transport.ProtoHTTP, http1Only), s.newReverseProxy(transport.ProtoGRPC, http2Only)
		r.server = &http.Server{Handler: http.HandlerFunc(r.serveGRPC), ReadHeaderTimeout: readHeaderTimeout, IdleTimeout: serverIdleTimeout, MaxHeaderBytes: maxHeaderBytes,
			HTTP2: &http.HTTP2Config{MaxConcurrentStreams: maxGRPCStreams}, ErrorLog: slog.NewLogLogger(s.Log.Handler(), slog.LevelDebug),
			ConnContext: func(ctx context.Context, c net.Conn) context.Context {
				return context.WithValue(ctx, connContextKey{}, c)
			}}
		r.server.Protocols = &http2Only
		go r.server.Serve(r.upgraded) // runs until Server.Close
		s.clusterProxy = r
	}
	return s.clusterProxy
}

// http2Only selects unencrypted HTTP/2, for gRPC on connections that need no additional TLS.
var http2Only = func() (p http.Protocols) { p.SetUnencryptedHTTP2(true); return p }()

// newReverseProxy returns a proxy to any reachable server, using the given ALPN protocol.
func (s *Server) newReverseProxy(alpn string, protocols http.Protocols) *httputil.ReverseProxy {
	roundTripper := &http.Transport{DisableCompression: true, IdleConnTimeout: serverIdleTimeout, MaxIdleConnsPerHost: maxTaskConns,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return s.dialAnyServer(ctx, alpn) }}
	roundTripper.Protocols = &protocols
	return &httputil.ReverseProxy{Transport: roundTripper, FlushInterval: -1, ErrorLog: slog.NewLogLogger(s.Log.Handler(), slog.LevelDebug),
		Rewrite: func(r *httputil.ProxyRequest) {
			// The dialed connection already uses TLS.
			r.Out.URL.Scheme, r.Out.URL.Host, r.Out.Host = "http", "cluster", ""
			for name := range r.Out.Header {
				if strings.HasPrefix(strings.ToLower(name), "llmos-") && !strings.EqualFold(name, compat.ProtocolMetadataKey) {
					r.Out.Header.Del(name)
				}
			}
			// Prevent the task from authenticating as another user.
			r.Out.Header.Del("Authorization")
			r.Out.Header.Del("Cookie")
			r.Out.Header.Set(compat.TaskMetadataKey, r.In.Context().Value(taskIDContextKey{}).(string))
			if change, isSet := r.In.Context().Value(codeChangeContextKey{}).(string); isSet {
				r.Out.Header.Set(compat.ChangedCodeMetadataKey, change)
			}
		},
		ModifyResponse: moveStatusToTrailers,
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			unavailable := fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "this node cannot reach any server of the cluster: %w", err)
			if alpn == transport.ProtoGRPC {
				// The request may have reached a server, so the client must not take the error for a rejection.
				writeGRPCError(w, status.Error(codes.Unavailable, unavailable.Error()))
				return
			}
			writeError(w, unavailable)
		}}
}

// moveStatusToTrailers converts a gRPC response that consists only of headers. The proxy can flush the
// headers before it ends the stream, and a client then expects the status in the trailers.
func moveStatusToTrailers(resp *http.Response) error {
	if resp.Header.Get("Grpc-Status") != "" {
		resp.Trailer = resp.Header
		resp.Header = http.Header{"Content-Type": resp.Trailer["Content-Type"]}
		resp.Trailer.Del("Content-Type")
	}
	return nil
}

type (
	taskIDContextKey     struct{}
	codeChangeContextKey struct{} // for the result of describeCodeChange
)

// dialAnyServer connects to the first reachable server.
func (s *Server) dialAnyServer(ctx context.Context, alpn string) (net.Conn, error) {
	failed := errors.New("no server address is known")
	for _, addr := range s.Servers() {
		c, err := s.Connect(ctx, addr, alpn)
		if err == nil {
			return c, nil
		}
		failed = err
	}
	return nil, failed
}

// tryProxyToCluster proxies a cluster API request to a server. It returns false for any other
// request.
func (t *TaskSocket) tryProxyToCluster(w http.ResponseWriter, r *http.Request) bool {
	isGRPC := r.URL.Path == grpcUpgradePath && strings.EqualFold(r.Header.Get("Upgrade"), grpcUpgradeProtocol)
	if !isGRPC && !strings.HasPrefix(r.URL.Path, httpAPIPrefix) || t.api.Connect == nil {
		return false
	}
	relay := t.api.getOrStartProxy()
	if !isGRPC {
		// The read timeout would otherwise abort a long-running response.
		_ = http.NewResponseController(w).SetReadDeadline(time.Time{})
		if r.Method == http.MethodPost && strings.TrimSuffix(r.URL.Path, ":submit") == httpAPIPrefix+"jobs" {
			r = r.WithContext(context.WithValue(r.Context(), codeChangeContextKey{}, t.describeCodeChange(r.Context())))
		}
		t.proxyRateLimited(w, r, relay.httpProxy)
		return true
	}
	c, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		writeError(w, err)
		return true
	}
	_ = c.SetDeadline(time.Time{})
	if _, err := c.Write([]byte("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: " + grpcUpgradeProtocol + "\r\n\r\n")); err != nil {
		c.Close()
		return true
	}
	relay.upgraded.enqueue(&upgradedConn{Conn: c, socket: t})
	return true
}

// serveGRPC proxies a gRPC call to ClusterService and rejects all other services. The proxy
// connects with the agent's certificate, which those services accept.
func (p *clusterProxy) serveGRPC(w http.ResponseWriter, req *http.Request) {
	if !strings.HasPrefix(req.URL.Path, clusterServicePrefix) {
		denied := fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "a task is not allowed to call %s", fault.Quoted(req.URL.Path))
		writeGRPCError(w, denied.Hint("run the command with your own login"))
		return
	}
	req.Context().Value(connContextKey{}).(*upgradedConn).socket.proxyRateLimited(w, req, p.grpcProxy)
}

// writeGRPCError ends a gRPC call with an error.
func writeGRPCError(w http.ResponseWriter, err error) {
	s := status.Convert(err)
	w.Header().Set("Content-Type", "application/grpc")
	w.Header().Set("Grpc-Status", strconv.Itoa(int(s.Code())))
	w.Header().Set("Grpc-Message", url.PathEscape(s.Message()))
	if details, err := proto.Marshal(s.Proto()); err == nil {
		w.Header().Set("Grpc-Status-Details-Bin", base64.RawStdEncoding.EncodeToString(details))
	}
}

func (t *TaskSocket) proxyRateLimited(w http.ResponseWriter, r *http.Request, proxy *httputil.ReverseProxy) {
	if t.proxyLimiter.Wait(r.Context()) != nil {
		return // the client has disconnected
	}
	proxy.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), taskIDContextKey{}, t.task.GetTask().GetId())))
}

func (p *clusterProxy) close() {
	_ = p.server.Close()
	p.httpProxy.Transport.(*http.Transport).CloseIdleConnections()
	p.grpcProxy.Transport.(*http.Transport).CloseIdleConnections()
}

// upgradedConn is a task's connection that was upgraded to gRPC.
type upgradedConn struct {
	net.Conn
	socket *TaskSocket
}

// upgradedConnListener is a net.Listener for connections that were upgraded on the tasks' sockets.
type upgradedConnListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (u *upgradedConnListener) enqueue(c net.Conn) {
	select {
	case u.conns <- c:
	case <-u.closed:
		c.Close()
	}
}

// Accept returns the next upgraded connection.
func (u *upgradedConnListener) Accept() (net.Conn, error) {
	select {
	case c := <-u.conns:
		return c, nil
	case <-u.closed:
		return nil, net.ErrClosed
	}
}

func (u *upgradedConnListener) Close() error {
	u.once.Do(func() { close(u.closed) })
	return nil
}

func (u *upgradedConnListener) Addr() net.Addr {
	return &net.UnixAddr{Name: grpcUpgradePath, Net: "unix"}
}
