package cli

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
	defaultCallTimeout    = 10 * time.Second // default --timeout; longer than a leader election
	slowCallNoticeDelay   = 2 * time.Second  // before the CLI reports that it is still waiting
	serverRefreshTimeout  = 5 * time.Second  // for one background request for the server list
	serverRefreshInterval = time.Minute      // servers can be replaced during a long-running command
)

// connectionFlags holds the flags of every command that connects to a cluster.
type connectionFlags struct {
	clientDir string
	context   string
	servers   []string
	timeout   time.Duration

	ignoreCurrentContext bool // without --context, use the top-level login of the client directory
}

func (c *connectionFlags) addFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&c.clientDir, "client-dir", "", "read your cluster credentials from `DIR` (default: "+credentials.DefaultClientDirHelp+")")
	flags.StringVar(&c.context, "context", "", "connect to the cluster of the context `NAME` (default: the current context)")
	flags.StringSliceVar(&c.servers, "server", nil, "connect to these comma-separated `HOST:PORT` server addresses instead of the addresses saved at login")
	flags.DurationVar(&c.timeout, "timeout", defaultCallTimeout, "wait at most `DURATION` for the cluster to respond")
	bindFlagToEnv(flags, "client-dir", "LLMOS_CLIENT_DIR")
	bindFlagToEnv(flags, "context", contextEnvVar)
	bindFlagToEnv(flags, "server", "LLMOS_SERVER")
}

// session is the cluster client of one command, together with the credentials and discovered server
// addresses.
type session struct {
	*client.Client
	clientDir         string
	clientConfig      *credentials.ClientConfig
	creds             *transport.Credentials
	dial              func(addr string) (*grpc.ClientConn, error)
	diagnosed         bool // diagnoseError has run; it runs at most once
	serversPinned     bool // --server is set, so server discovery is disabled
	discoveredServers chan []string
	cancel            context.CancelFunc
	taskSocket        string // set if the CLI runs in a task and connects through the agent
}

// openSession creates a client for the configured cluster. It refreshes the server list in the
// background, so that this command and later commands can fail over to other servers.
func (a *app) openSession(ctx context.Context, c *connectionFlags) (*session, error) {
	dir, file, creds, err := a.loadCredentials(ctx, c)
	if socket := fallbackTaskSocket(a.lookupEnv, err); socket != "" {
		return newTaskSession(socket), nil
	}
	if err != nil {
		return nil, err
	}
	s := &session{clientDir: dir, clientConfig: file, creds: creds, serversPinned: len(c.servers) > 0, discoveredServers: make(chan []string, 1)}
	addrs := file.Servers
	if s.serversPinned {
		addrs = c.servers
	}
	if err := a.ensureValidCertificate(ctx, dir, creds, addrs); err != nil {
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
func (a *app) newNoticePrinter() func(text string) {
	var mu sync.Mutex
	printed := map[string]bool{}
	return func(text string) {
		mu.Lock()
		defer mu.Unlock()
		if !printed[text] {
			printed[text] = true
			a.eprintData("llmos: %s\n", sanitizeLine(text))
		}
	}
}

// newTaskSession returns a session that has the rights of the task with the given API socket.
func newTaskSession(socket string) *session {
	dial := taskSocketDialer(socket)
	return &session{Client: client.New([]string{"this node's agent"}, dial), dial: dial, taskSocket: socket, clientConfig: &credentials.ClientConfig{}, creds: &transport.Credentials{}, cancel: func() {}}
}

// loadCredentials returns the credentials obtained with LLMOS_TOKEN if that variable is set, and
// otherwise the credentials in the client directory.
func (a *app) loadCredentials(ctx context.Context, c *connectionFlags) (dir string, file *credentials.ClientConfig, creds *transport.Credentials, err error) {
	if token, set := a.lookupEnv(tokenEnvVar); set && token != "" {
		if c.context != "" {
			return "", nil, nil, invalidInputf("cannot use context %s: %s is set, so the CLI uses that token instead of a login", fault.Quoted(c.context), tokenEnvVar).
				Hint("unset %s, or omit --context and %s", tokenEnvVar, contextEnvVar)
		}
		file, creds, err = loginWithEnvToken(ctx, token, c.servers)
		return "", file, creds, err
	}
	if dir, err = a.contextDir(c); err == nil {
		file, creds, err = credentials.Load(dir)
	}
	return dir, file, creds, err
}

func (s *session) refreshServersLoop(ctx context.Context) {
	for ctx.Err() == nil {
		callCtx, cancel := context.WithTimeout(ctx, serverRefreshTimeout)
		if addrs, err := s.AskServers(callCtx); err == nil {
			select {
			case <-s.discoveredServers: // discard the previous list
			default:
			}
			s.discoveredServers <- addrs
		}
		cancel()
		_ = ctxtime.Sleep(ctx, serverRefreshInterval)
	}
}

// close saves the discovered server addresses and closes the connections.
func (s *session) close() {
	select {
	case named := <-s.discoveredServers:
		if merged := s.clientConfig.WithAdvertised(named); !slices.Equal(merged, s.clientConfig.Servers) {
			s.clientConfig.Servers = merged
			_ = s.clientConfig.Write(s.clientDir) // best effort; the old addresses still work
		}
	default:
	}
	if s.creds.HasOutdatedCAs() { // renew now; the old CA may be gone before the next command
		credentials.RenewAndSave(context.Background(), s.clientDir, s.creds, s.Servers())
	}
	s.cancel()
	s.Close()
}

// ensureValidCertificate renews the user's certificate if more than half of the lifetime has
// passed. An expired certificate is an error. A failed renewal is not an error.
func (a *app) ensureValidCertificate(ctx context.Context, dir string, creds *transport.Credentials, addrs []string) error {
	now := a.now()
	if now.After(creds.NotAfter()) && transport.IsSSOLogin(creds.Identity()) {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "your login to cluster %s expired on %s", creds.Identity().ClusterID,
			creds.NotAfter().In(a.location).Format(time.DateTime)).Hint("to log in again, run: llmos login")
	}
	if now.After(creds.NotAfter()) {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "your certificate for cluster %s expired on %s", creds.Identity().ClusterID,
			creds.NotAfter().In(a.location).Format(time.DateTime)).
			Hint("ask an administrator for a new token (llmos token create --for NAME), and then run: llmos login TOKEN --server ADDR")
	}
	credentials.RenewIfDue(ctx, dir, creds, addrs, now)
	return nil
}

// withSession opens a session and calls do with the --timeout deadline. An error from do goes
// through diagnoseError.
func (a *app) withSession(cmd *cobra.Command, c *connectionFlags, do func(ctx context.Context, s *session) error) error {
	s, err := a.openSession(cmd.Context(), c)
	if err != nil {
		return err
	}
	defer s.close()
	ctx, cancel := context.WithTimeout(cmd.Context(), c.timeout)
	defer cancel()
	if a.errTTY {
		hold := time.AfterFunc(slowCallNoticeDelay, func() {
			a.eprintf("%s\n", a.stderrColorizer().colorize(styleFaint, "still waiting for a response from "+strings.Join(s.Servers(), ", ")+" ..."))
		})
		defer hold.Stop()
	}
	return s.diagnoseError(do(ctx, s))
}

// listJobsWithin returns a ListJobs function that applies timeout to each page.
func (s *session) listJobsWithin(timeout time.Duration) client.ListJobsFunc {
	return func(ctx context.Context, req *pb.ListJobsRequest, opts ...grpc.CallOption) (*pb.ListJobsResponse, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return s.ListJobs(ctx, req, opts...)
	}
}

// checkReachable returns an error if no server responds within timeout. It applies --timeout to a
// command whose other calls have no time limit.
func (s *session) checkReachable(ctx context.Context, timeout time.Duration) error {
	if s.taskSocket != "" { // a task may not read the cluster's status
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if _, err := s.GetStatus(ctx, &pb.GetStatusRequest{Local: true}); exitCodeByKind[fault.Kind(err)] == exitUnavailable {
		return s.diagnoseError(err)
	}
	return nil
}

// diagnoseError adds a diagnosis to err if the cause is an unavailable cluster.
func (s *session) diagnoseError(err error) error {
	if err == nil || s.diagnosed {
		return err
	}
	s.diagnosed = true
	return explainClusterUnavailable(context.Background(), err, s.Servers(), s.dial, s.clientConfig.Dev)
}

// setDefaultTimeout changes the default of --timeout for a command that takes longer than most.
func (c *connectionFlags) setDefaultTimeout(cmd *cobra.Command, timeout time.Duration) {
	c.timeout = timeout
	cmd.Flags().Lookup("timeout").DefValue = timeout.String()
}

// withUntimedSession is like withSession for a command that can prompt or send many requests. do must
// apply --timeout to each request.
func (a *app) withUntimedSession(cmd *cobra.Command, c *connectionFlags, do func(context.Context, *session) error) error {
	s, err := a.openSession(cmd.Context(), c)
	if err != nil {
		return err
	}
	defer s.close()
	return s.diagnoseError(do(cmd.Context(), s))
}
