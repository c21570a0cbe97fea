package clibase

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
)

// taskGRPCUpgradeProtocol is the HTTP Upgrade token that switches a task socket connection to gRPC.
const taskGRPCUpgradeProtocol = "llmos-calls"

// taskSocketDialer returns a dial function that reaches the servers through the task's agent. The
// agent identifies the calling task to the servers.
func taskSocketDialer(socket string) func(addr string) (*grpc.ClientConn, error) {
	return func(string) (*grpc.ClientConn, error) {
		return grpc.NewClient("passthrough:///task", grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableServiceConfig(),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(transport.MaxMessageBytes), grpc.MaxCallSendMsgSize(transport.MaxMessageBytes)),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return dialTaskSocketForGRPC(ctx, socket) }))
	}
}

// dialTaskSocketForGRPC connects to the task socket and upgrades the connection to gRPC.
func dialTaskSocketForGRPC(ctx context.Context, socket string) (net.Conn, error) {
	c, err := DialTaskSocket(ctx, socket)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://llmos/v1/cluster", nil)
	if err == nil {
		req.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {taskGRPCUpgradeProtocol}}
		err = req.Write(c)
	}
	var resp *http.Response
	if err == nil {
		resp, err = http.ReadResponse(bufio.NewReaderSize(c, 1), req) // no gRPC data arrives until the client writes, so buffering loses none
	}
	if err == nil && resp.StatusCode != http.StatusSwitchingProtocols {
		err = fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "this node's agent responded with HTTP status %s", resp.Status)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// taskSocketRetryDelay follows a refused connection, while the agent restarts.
const taskSocketRetryDelay = 100 * time.Millisecond

// fallbackTaskSocket returns the path of the task socket if err means that no credentials were
// found. It returns "" for other errors and outside a task.
func fallbackTaskSocket(getenv func(name string) (value string, set bool), err error) string {
	if token, _ := getenv(TokenEnvVar); token != "" || fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
		return ""
	}
	socket, _ := getenv("LLMOS_API")
	return socket
}

// DialTaskSocket connects to the task socket. It retries refused connections, which occur while the
// agent restarts.
func DialTaskSocket(ctx context.Context, socket string) (net.Conn, error) {
	for {
		c, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return c, err
		}
		if ctxtime.Sleep(ctx, taskSocketRetryDelay) != nil {
			return nil, err
		}
	}
}
