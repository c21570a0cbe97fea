// Package slurmnode implements the tasks of a Slurm job, and the client with which srun starts steps
// in them. See DESIGN.md.
package slurmnode

import (
	"context"
	"crypto/tls"
	"encoding/gob"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport/collective"
)

// Variables that the processes of a Slurm job have, in addition to those of every task.
const (
	// EnvJob holds the job's number and the address of rank 0, separated by a space.
	EnvJob = "LLMOS_SLURM_JOB"
	// EnvLinks holds the directory with Slurm's commands, which comes first in PATH.
	EnvLinks = "LLMOS_SLURM_BIN"
	// EnvLogin identifies the login with which the job was submitted.
	EnvLogin = "LLMOS_SLURM_LOGIN"

	envPort    = "LLMOS_PORT_SLURM"
	envKeyFile = "LLMOS_ATTEMPT_KEY_FILE"
)

const (
	dialTimeout      = time.Minute // a peer may still be starting
	handshakeTimeout = 30 * time.Second
	chunkBytes       = 64 << 10 // of input or output in one message
)

// request is the first message on a connection. Exactly one field is set.
type request struct {
	// Requests to rank 0.
	Describe  bool
	Step      *stepRequest
	SignalJob *Signal
	StepError string // see ReportStepError
	Own       bool   // keeps an allocation without a script alive

	// Requests to any rank.
	Launch          *launchRequest
	ContainerLaunch *launchRequest // replaces Launch for tasks that run in a container
	SignalTasks     *Signal
	Rank            *rankRequest
	Dismiss         bool
}

type stepRequest struct {
	Name    string
	Options slurm.Values
	Hidden  bool // the step gets no number and no record
}

// Signal is a request to signal processes of a job.
type Signal struct {
	Number        int
	Script, Tasks bool // the recipients
	Children      bool // also signal the script's process group
	OneStep       bool // signal only the tasks of Step
	Step          int
}

// Description is the state of a job, as rank 0 knows it.
type Description struct {
	Job   *pb.SlurmAllocation
	Hosts []string // the names in SLURM_JOB_NODELIST
	Steps []*pb.SlurmStep
}

// grant is the answer of rank 0 to a stepRequest.
type grant struct {
	ID       int
	Grace    time.Duration
	Step     *slurm.Step
	Hosts    []string
	Addrs    []string  // by node of the job
	Env      slurm.Env // variables that identify the job
	SiteEnv  slurm.Env // defaults for all nodes
	Defaults slurm.Env // variables that rank 0 added to the script's environment
}

// launchRequest starts the tasks of a step on one node.
type launchRequest struct {
	StepID         int
	Host           string
	NodeID         int // position of the node in the step
	Node           slurm.StepNode
	Command        []string
	Env            slurm.Env
	Dir            string
	Umask          int
	Grace          time.Duration
	Container      *slurm.Container
	FromOutside    bool   // srun does not run in the job
	Rank0          string // value of EnvJob
	Input          string // pattern of a file for each task
	InputTask      int    // the task that reads srun's input: an ID, allTasks or noTask
	Output, Error  string // patterns of files for each task; empty sends the stream to srun
	Append         bool
	Unbuffered     bool
	Terminal       *windowSize // if set, task 0 gets a terminal
	AwaitsMPIRanks bool        // the tasks start after a rankRequest for each of them
}

// Values of launchRequest.InputTask.
const (
	allTasks = -1
	noTask   = -2
)

type windowSize struct{ Rows, Columns int }

// rankRequest passes the variables of an MPI rank from its placeholder to its node.
type rankRequest struct {
	StepID, Task int
	Env          slurm.Env
}

// message is every message after the request. Kind determines which fields are set.
type message struct {
	Kind        messageKind
	Text        string
	Task        int
	Data        []byte
	Number      int // a signal
	Exit        exit
	Grace       time.Duration
	Size        windowSize
	Grant       *grant
	Description *Description
}

type messageKind int

const (
	kindDone      messageKind = iota + 1 // the request is complete
	kindFailed                           // the request failed, and Text says why
	kindWaiting                          // the step waits for resources
	kindAccepted                         // the node has registered a launch, or rank 0 an owner
	kindStdout                           // Task and Data
	kindStderr                           // Task and Data
	kindExited                           // Exit of Task; from a client, the result of the step or allocation
	kindInput                            // Data; empty at the end of the input
	kindInputRead                        // the node is ready for more input
	kindSignal                           // Number; from srun, SIGTERM stops the tasks
	kindResize                           // Size
	kindNoMPI                            // start the tasks without waiting for placeholders
	kindStop                             // to a container: stop the task within Grace
)

// exit is how a process ended.
type exit struct {
	Code, Signal int
	OutOfMemory  bool
}

// shellCode returns the exit code as a shell reports it.
func (e exit) shellCode() int {
	if e.Signal != 0 {
		return 128 + e.Signal
	}
	return e.Code
}

// conn is a connection between a client and a node. send is safe for concurrent use.
type conn struct {
	raw     net.Conn
	decoder *gob.Decoder
	mu      sync.Mutex
	encoder *gob.Encoder
}

func newConn(c *tls.Conn) *conn {
	return &conn{raw: c.NetConn(), decoder: gob.NewDecoder(c), encoder: gob.NewEncoder(c)}
}

func (c *conn) send(v any) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.encoder.Encode(v)
}

func (c *conn) receive() (m message, err error) {
	err = c.decoder.Decode(&m)
	return m, err
}

// close closes the connection without waiting for a blocked send.
func (c *conn) close() { _ = c.raw.Close() }

// newTLSConfig returns the configuration for both sides of a connection. key is hexadecimal.
func newTLSConfig(key string) (*tls.Config, error) {
	raw, err := hex.DecodeString(strings.TrimSpace(key))
	if err != nil {
		return nil, fmt.Errorf("invalid attempt key: %w", err)
	}
	return collective.TLS(collective.Config{Job: "slurm", World: 1, Key: raw})
}

// A Dialer connects to a node of a job, given the node's rank and address.
type Dialer func(ctx context.Context, rank int, addr string) (net.Conn, error)

// Client makes requests to the tasks of one attempt.
type Client struct {
	dial  Dialer
	tls   *tls.Config
	rank0 string // address
}

// NewClient returns a client for a process outside the job. key is the content of the attempt's key
// file.
func NewClient(dial Dialer, key string) (*Client, error) {
	conf, err := newTLSConfig(key)
	return &Client{dial: dial, tls: conf}, err
}

// LocalClient returns a client for a process inside a job.
func LocalClient() (*Client, error) {
	key, err := os.ReadFile(os.Getenv(envKeyFile))
	if err != nil {
		return nil, fmt.Errorf("cannot read the job's key from $%s: %w", envKeyFile, err)
	}
	c, err := NewClient(dialDirectly, string(key))
	_, c.rank0, _ = strings.Cut(os.Getenv(EnvJob), " ")
	return c, err
}

func dialDirectly(ctx context.Context, _ int, addr string) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
}

// open connects to a node and sends a request. It retries until the node's task accepts connections.
func (c *Client) open(ctx context.Context, rank int, addr string, req *request) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	retry := backoff.New(10*time.Millisecond, time.Second)
	for {
		raw, err := c.dial(ctx, rank, addr)
		if err == nil {
			secure := tls.Client(raw, c.tls)
			if err = secure.HandshakeContext(ctx); err == nil {
				conn := newConn(secure)
				if err = conn.send(req); err == nil {
					return conn, nil
				}
			}
			_ = raw.Close()
		}
		if ctxtime.Sleep(ctx, retry.Next()) != nil {
			return nil, fmt.Errorf("cannot connect to node %d of the job: %w", rank, err)
		}
	}
}

// call sends a request that has one answer.
func (c *Client) call(ctx context.Context, rank int, addr string, req *request) (message, error) {
	conn, err := c.open(ctx, rank, addr, req)
	if err != nil {
		return message{}, err
	}
	defer conn.close()
	defer context.AfterFunc(ctx, conn.close)()
	return receiveAnswer(conn)
}

// receiveAnswer returns the next message, and converts a failure to an error.
func receiveAnswer(c *conn) (message, error) {
	m, err := c.receive()
	switch {
	case err != nil:
		return m, fmt.Errorf("lost the connection to the job: %w", err)
	case m.Kind == kindFailed:
		return m, fmt.Errorf("%s", m.Text)
	}
	return m, nil
}

// Describe returns the job's nodes and steps.
func (c *Client) Describe(ctx context.Context) (*Description, error) {
	m, err := c.call(ctx, 0, c.rank0, &request{Describe: true})
	return m.Description, err
}

// Signal signals processes of the job.
func (c *Client) Signal(ctx context.Context, s Signal) error {
	_, err := c.call(ctx, 0, c.rank0, &request{SignalJob: &s})
	return err
}

// ReportStepError records why srun could not run a step of the enclosing job, so that llmos why shows
// the cause even if the script continues.
func ReportStepError(ctx context.Context, cause error) {
	for _, expected := range []error{slurm.ErrBusy, ErrInterrupted, errJobEnding} {
		if strings.HasSuffix(cause.Error(), expected.Error()) { // the errors of rank 0 arrive as text
			return
		}
	}
	if c, err := LocalClient(); err == nil {
		c.reportStepError(ctx, "a step did not run: "+cause.Error())
	}
}

func (c *Client) reportStepError(ctx context.Context, text string) {
	ctx, cancel := context.WithTimeout(ctx, broadcastTimeout)
	defer cancel()
	_, _ = c.call(ctx, 0, c.rank0, &request{StepError: text}) // the job's output also has the error
}

// Own keeps an allocation without a script alive until ctx is done or release is called. release ends
// the job with an exit code, and reports whether it has reached the job.
func (c *Client) Own(ctx context.Context) (release func(code int) bool) {
	ctx, cancel := context.WithCancel(ctx)
	codes, delivered := make(chan int, 1), make(chan bool, 1)
	go func() {
		for ctx.Err() == nil && !c.ownUntilDisconnected(ctx, codes) {
			_ = ctxtime.Sleep(ctx, time.Second)
		}
		delivered <- ctx.Err() == nil
	}()
	return func(code int) bool {
		const releaseTimeout = 3 * time.Second
		codes <- code
		defer cancel()
		defer time.AfterFunc(releaseTimeout, cancel).Stop()
		return <-delivered
	}
}

// ownUntilDisconnected reports whether it has delivered the exit code.
func (c *Client) ownUntilDisconnected(ctx context.Context, codes <-chan int) bool {
	conn, err := c.open(ctx, 0, c.rank0, &request{Own: true})
	if err != nil {
		return false
	}
	defer conn.close()
	defer context.AfterFunc(ctx, conn.close)()
	closed := make(chan struct{})
	go func() {
		_, _ = conn.receive() // rank 0 sends nothing
		close(closed)
	}()
	select {
	case code := <-codes:
		_ = conn.send(&message{Kind: kindExited, Exit: exit{Code: code}})
		<-closed
		return true
	case <-closed:
		return false
	}
}
