package taskapi

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
)

// Per-task limits.
const (
	maxTaskConns = 32 // concurrent connections; additional connections wait
	// Concurrent connections from other processes; additional connections are closed.
	maxForeignConns   = 4
	maxHeaderBytes    = 8 << 10
	readHeaderTimeout = 5 * time.Second
	readTimeout       = 10 * time.Second // limit for reading an entire request
	idleTimeout       = time.Minute      // limit for an idle keep-alive connection

	requestsPerSecond       = 100
	requestsBurst           = 200
	leaderRequestsPerSecond = 10 // rate limit for requests that need the leader
	leaderRequestsBurst     = 50
)

// Config holds the dependencies of a Server.
type Config struct {
	Site       taskenv.Site
	Servers    func() []string                             // returns the known server addresses
	Dial       func(addr string) (*grpc.ClientConn, error) // opens a gRPC connection to a server
	OnProgress func(id string, progress exec.Progress)     // receives the progress that a task reports
	// Connect dials a server with the given ALPN protocol. If it is nil, cluster API requests are
	// not proxied.
	Connect func(ctx context.Context, addr, alpn string) (net.Conn, error)
	Log     *slog.Logger
	Rounds  RoundStore // if nil, tasks cannot train across sites
	Images  ImageStore // for the steps of Slurm jobs
}

// http1Only avoids the cost of setting up HTTP/2 for every task's socket.
var http1Only = func() (p http.Protocols) { p.SetHTTP1(true); return p }()

// Server manages the API sockets of the node's tasks. A nil *Server opens no sockets.
type Server struct {
	Config

	parking      ParkingRegistry
	mu           sync.Mutex
	leaderConn   *client.Client // created on first use
	clusterProxy *clusterProxy  // created on first use
}

// NewServer returns a Server with the given configuration.
func NewServer(n Config) *Server { return &Server{Config: n} }

// TaskSocket serves the API of one task. MarkTaskStarted and Close do nothing on a nil *TaskSocket.
type TaskSocket struct {
	api            *Server
	task           *pb.Assignment
	server         *http.Server
	started        chan struct{} // closed when the task's first process is identified
	once           sync.Once
	requestLimiter *rate.Limiter
	leaderLimiter  *rate.Limiter
	proxyLimiter   *rate.Limiter

	mu    sync.Mutex
	peers []*pb.TaskPeer // the attempt's tasks; nil until fetched from the leader
}

// OpenSocket opens the socket of a new or adopted task. It returns nil if the socket cannot be
// created, or if the task was started by an agent that gave it no socket. The task then runs
// without the API.
func (s *Server) OpenSocket(a *pb.Assignment) *TaskSocket {
	if s == nil {
		return nil
	}
	id := a.GetTask().GetId()
	l, err := listenReplacingSocket(s.Site.APISocketPath(id))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		s.Log.Warn("failed to open the task's API socket", "task", id, "error", err)
		return nil
	}
	t := &TaskSocket{api: s, task: a, started: make(chan struct{}), requestLimiter: rate.NewLimiter(requestsPerSecond, requestsBurst), leaderLimiter: rate.NewLimiter(leaderRequestsPerSecond, leaderRequestsBurst),
		proxyLimiter: rate.NewLimiter(proxiedPerSecond, proxiedBurst)}
	t.server = &http.Server{Handler: t, ConnContext: contextWithConn, MaxHeaderBytes: maxHeaderBytes, ReadHeaderTimeout: readHeaderTimeout, ReadTimeout: readTimeout,
		IdleTimeout: idleTimeout, ErrorLog: slog.NewLogLogger(s.Log.Handler(), slog.LevelDebug)}
	t.server.Protocols = &http1Only
	go t.server.Serve(newConnLimitListener(l, t.isTaskProcess)) // runs until Close
	return t
}

// MarkTaskStarted records that the task's processes, including those in a container, can now be
// identified.
func (t *TaskSocket) MarkTaskStarted() {
	if t != nil {
		t.once.Do(func() { close(t.started) })
	}
}

// Close closes the socket and its connections.
func (t *TaskSocket) Close() {
	if t != nil {
		_ = t.server.Close()
	}
}

// Close closes the connections to the servers.
func (s *Server) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.leaderConn != nil {
		_ = s.leaderConn.Close()
	}
	if s.clusterProxy != nil {
		s.clusterProxy.close()
	}
}

// leaderClient returns a client that sends requests to the leader.
func (s *Server) leaderClient() pb.TaskServiceClient {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.leaderConn == nil {
		s.leaderConn = client.New(nil, s.Dial)
	}
	s.leaderConn.Learn(s.Servers()...)
	return pb.NewTaskServiceClient(s.leaderConn)
}

// listenReplacingSocket listens on path. It replaces a previous agent's socket atomically, so that
// the path always exists for clients.
func listenReplacingSocket(path string) (*net.UnixListener, error) {
	l, err := bindUnixSocket(path)
	if !errors.Is(err, unix.EADDRINUSE) {
		return l, err
	}
	tmpPath := path + ".new"
	if err := os.Remove(tmpPath); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if l, err = bindUnixSocket(tmpPath); err != nil {
		return nil, err
	}
	if err := os.Rename(tmpPath, path); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// bindUnixSocket creates a socket to which any user can connect. It binds through a descriptor of
// the parent directory, because path may exceed the length limit for socket addresses.
func bindUnixSocket(path string) (*net.UnixListener, error) {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(path)), Net: "unix"})
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false) // the path may belong to the next agent's socket by then
	if err := os.Chmod(path, 0o666); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}
