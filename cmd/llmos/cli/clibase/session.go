package clibase

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"llmos/cmd/llmos/credentials"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
)

const (
	DefaultCallTimeout    = 10 * time.Second // default --timeout; longer than a leader election
	slowCallNoticeDelay   = 2 * time.Second  // before the CLI reports that it is still waiting
	ServerRefreshTimeout  = 5 * time.Second  // for one background request for the server list
	serverRefreshInterval = time.Minute      // servers can be replaced during a long-running command
)

// ConnectionFlags holds the flags of every command that connects to a cluster.
type ConnectionFlags struct {
	ClientDir string
	Context   string
	Servers   []string
	Timeout   time.Duration

	IgnoreCurrentContext bool // without --context, use the top-level login of the client directory
}

// AddFlags adds the flags to a command.
func (c *ConnectionFlags) AddFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&c.ClientDir, "client-dir", "", "read your cluster credentials from `DIR` (default: "+credentials.DefaultClientDirHelp+")")
	flags.StringVar(&c.Context, "context", "", "connect to the cluster of the context `NAME` (default: the current context)")
	flags.StringSliceVar(&c.Servers, "server", nil, "connect to these comma-separated `HOST:PORT` server addresses instead of the addresses saved at login")
	flags.DurationVar(&c.Timeout, "timeout", DefaultCallTimeout, "wait at most `DURATION` for the cluster to respond")
	BindFlagToEnv(flags, "client-dir", "LLMOS_CLIENT_DIR")
	BindFlagToEnv(flags, "context", ContextEnvVar)
	BindFlagToEnv(flags, "server", "LLMOS_SERVER")
}

// Session is the cluster client of one command, together with the credentials and discovered server
// addresses.
type Session struct {
	*client.Client
	ClientDir         string
	ClientConfig      *credentials.ClientConfig
	Creds             *transport.Credentials
	dial              func(addr string) (*grpc.ClientConn, error)
	diagnosed         bool // DiagnoseError has run; it runs at most once
	serversPinned     bool // --server is set, so server discovery is disabled
	DiscoveredServers chan []string
	cancel            context.CancelFunc
	TaskSocket        string // set if the CLI runs in a task and connects through the agent
}

// OpenSession creates a client for the configured cluster. It refreshes the server list in the
// background, so that this command and later commands can fail over to other servers.
func (a *App) OpenSession(ctx context.Context, c *ConnectionFlags) (*Session, error) {
	dir, file, creds, err := a.loadCredentials(ctx, c)
	if socket := fallbackTaskSocket(a.LookupEnv, err); socket != "" {
		return NewTaskSession(socket), nil
	}
	if err != nil {
		return nil, err
	}
	s := &Session{ClientDir: dir, ClientConfig: file, Creds: creds, serversPinned: len(c.Servers) > 0, DiscoveredServers: make(chan []string, 1)}
	addrs := file.Servers
	if s.serversPinned {
		addrs = c.Servers
	}
	if err := a.EnsureValidCertificate(ctx, dir, creds, addrs); err != nil {
		return nil, err
	}
	s.dial = func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	}
	s.Client = client.New(addrs, s.dial, client.WithNotices(a.newNoticePrinter()))
	learn, cancel := context.WithCancel(ctx)
	s.cancel = cancel
	if !s.serversPinned {
		go s.refreshServersLoop(learn)
	}
	return s, nil
}

// newNoticePrinter returns a function that prints each distinct notice once to standard error.
func (a *App) newNoticePrinter() func(text string) {
	var mu sync.Mutex
	printed := map[string]bool{}
	return func(text string) {
		mu.Lock()
		defer mu.Unlock()
		if !printed[text] {
			printed[text] = true
			a.EprintData("llmos: %s\n", SanitizeLine(text))
		}
	}
}

// NewTaskSession returns a session that has the rights of the task with the given API socket.
func NewTaskSession(socket string) *Session {
	dial := taskSocketDialer(socket)
	return &Session{Client: client.New([]string{"this node's agent"}, dial), dial: dial, TaskSocket: socket, ClientConfig: &credentials.ClientConfig{}, Creds: &transport.Credentials{}, cancel: func() {}}
}

// loadCredentials returns the credentials obtained with LLMOS_TOKEN if that variable is set, and
// otherwise the credentials in the client directory.
func (a *App) loadCredentials(ctx context.Context, c *ConnectionFlags) (dir string, file *credentials.ClientConfig, creds *transport.Credentials, err error) {
	if token, set := a.LookupEnv(TokenEnvVar); set && token != "" {
		if c.Context != "" {
			return "", nil, nil, InvalidInputf("cannot use context %s: %s is set, so the CLI uses that token instead of a login", fault.Quoted(c.Context), TokenEnvVar).
				Hint("unset %s, or omit --context and %s", TokenEnvVar, ContextEnvVar)
		}
		file, creds, err = loginWithEnvToken(ctx, token, c.Servers)
		return "", file, creds, err
	}
	if dir, err = a.ContextDir(c); err == nil {
		file, creds, err = credentials.Load(dir)
	}
	return dir, file, creds, err
}

func (s *Session) refreshServersLoop(ctx context.Context) {
	for ctx.Err() == nil {
		callCtx, cancel := context.WithTimeout(ctx, ServerRefreshTimeout)
		if addrs, err := s.AskServers(callCtx); err == nil {
			select {
			case <-s.DiscoveredServers: // discard the previous list
			default:
			}
			s.DiscoveredServers <- addrs
		}
		cancel()
		_ = ctxtime.Sleep(ctx, serverRefreshInterval)
	}
}

// SaveAndClose saves the discovered server addresses and closes the connections.
func (s *Session) SaveAndClose() {
	select {
	case named := <-s.DiscoveredServers:
		if merged := s.ClientConfig.WithAdvertised(named); !slices.Equal(merged, s.ClientConfig.Servers) {
			s.ClientConfig.Servers = merged
			_ = s.ClientConfig.Write(s.ClientDir) // best effort; the old addresses still work
		}
	default:
	}
	if s.Creds.HasOutdatedCAs() { // renew now; the old CA may be gone before the next command
		credentials.RenewAndSave(context.Background(), s.ClientDir, s.Creds, s.Servers())
	}
	s.cancel()
	_ = s.Close()
}

// EnsureValidCertificate renews the user's certificate if more than half of the lifetime has
// passed. An expired certificate is an error. A failed renewal is not an error.
func (a *App) EnsureValidCertificate(ctx context.Context, dir string, creds *transport.Credentials, addrs []string) error {
	now := a.Now()
	if now.After(creds.NotAfter()) && transport.IsSSOLogin(creds.Identity()) {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "your login to cluster %s expired on %s", creds.Identity().ClusterID,
			creds.NotAfter().In(a.Location).Format(time.DateTime)).Hint("to log in again, run: llmos login")
	}
	if now.After(creds.NotAfter()) {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "your certificate for cluster %s expired on %s", creds.Identity().ClusterID,
			creds.NotAfter().In(a.Location).Format(time.DateTime)).
			Hint("ask an administrator for a new token (llmos token create --for NAME), and then run: llmos login TOKEN --server ADDR")
	}
	credentials.RenewIfDue(ctx, dir, creds, addrs, now)
	return nil
}

// WithSession opens a session and calls do with the --timeout deadline. An error from do goes
// through DiagnoseError.
func (a *App) WithSession(cmd *cobra.Command, c *ConnectionFlags, do func(ctx context.Context, s *Session) error) error {
	s, err := a.OpenSession(cmd.Context(), c)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	ctx, cancel := context.WithTimeout(cmd.Context(), c.Timeout)
	defer cancel()
	if a.ErrTTY {
		hold := time.AfterFunc(slowCallNoticeDelay, func() {
			a.Eprintf("%s\n", a.StderrColorizer().Colorize(StyleFaint, "still waiting for a response from "+strings.Join(s.Servers(), ", ")+" ..."))
		})
		defer hold.Stop()
	}
	return s.DiagnoseError(do(ctx, s))
}

// ListJobsWithin returns a ListJobs function that applies timeout to each page.
func (s *Session) ListJobsWithin(timeout time.Duration) client.ListJobsFunc {
	return func(ctx context.Context, req *pb.ListJobsRequest, opts ...grpc.CallOption) (*pb.ListJobsResponse, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return s.ListJobs(ctx, req, opts...)
	}
}

// CheckReachable returns an error if no server responds within timeout. It applies --timeout to a
// command whose other calls have no time limit.
func (s *Session) CheckReachable(ctx context.Context, timeout time.Duration) error {
	if s.TaskSocket != "" { // a task may not read the cluster's status
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if _, err := s.GetStatus(ctx, &pb.GetStatusRequest{Local: true}); ExitCodeByKind[fault.Kind(err)] == ExitUnavailable {
		return s.DiagnoseError(err)
	}
	return nil
}

// DiagnoseError adds a diagnosis to err if the cause is an unavailable cluster.
func (s *Session) DiagnoseError(err error) error {
	if err == nil || s.diagnosed {
		return err
	}
	s.diagnosed = true
	return ExplainClusterUnavailable(context.Background(), err, s.Servers(), s.dial, s.ClientConfig.Dev)
}

// SetDefaultTimeout changes the default of --timeout for a command that takes longer than most.
func (c *ConnectionFlags) SetDefaultTimeout(cmd *cobra.Command, timeout time.Duration) {
	c.Timeout = timeout
	cmd.Flags().Lookup("timeout").DefValue = timeout.String()
}

// WithUntimedSession is like WithSession for a command that can prompt or send many requests. do must
// apply --timeout to each request.
func (a *App) WithUntimedSession(cmd *cobra.Command, c *ConnectionFlags, do func(context.Context, *Session) error) error {
	s, err := a.OpenSession(cmd.Context(), c)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	return s.DiagnoseError(do(cmd.Context(), s))
}
