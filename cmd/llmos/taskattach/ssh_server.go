package taskattach

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	pb "llmos/proto/llmos/v1"
)

// sshServer presents a running task to an SSH client as a host.
type sshServer struct {
	cluster pb.ClusterServiceClient
	job     string
	rank    int32
	onError func(err error)
}

// serve handles one SSH connection until the client disconnects. The client is the parent process
// and is connected by a pipe, so no client authentication is needed and the host key can be
// ephemeral.
func (ss *sshServer) serve(ctx context.Context, pipe net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return err
	}
	signer, err := ssh.NewSignerFromKey(key)
	if err != nil {
		return err
	}
	config := &ssh.ServerConfig{NoClientAuth: true}
	config.AddHostKey(signer)
	conn, channels, requests, err := ssh.NewServerConn(pipe, config)
	if err != nil {
		return fmt.Errorf("SSH handshake with the client failed: %w", err)
	}
	defer conn.Close()
	go ssh.DiscardRequests(requests)
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	for newChannel := range channels {
		switch newChannel.ChannelType() {
		case "session":
			all.Go(func() { ss.handleSession(ctx, newChannel) })
		case "direct-tcpip":
			all.Go(func() { ss.handlePortForward(ctx, newChannel) })
		default:
			_ = newChannel.Reject(ssh.UnknownChannelType, "llmos supports only SSH sessions and port forwarding")
		}
	}
	return nil
}

// handlePortForward connects a direct-tcpip channel to a port of the task (RFC 4254, section 7.2).
func (ss *sshServer) handlePortForward(ctx context.Context, newChannel ssh.NewChannel) {
	var to struct {
		Host       string
		Port       uint32
		Origin     string
		OriginPort uint32
	}
	if err := ssh.Unmarshal(newChannel.ExtraData(), &to); err != nil {
		_ = newChannel.Reject(ssh.ConnectionFailed, "malformed port forwarding request")
		return
	}
	if ip := net.ParseIP(to.Host); to.Host != "localhost" && (ip == nil || !ip.IsLoopback()) {
		_ = newChannel.Reject(ssh.Prohibited, "only the task's own ports can be forwarded; use localhost as the destination host")
		return
	}
	channel, requests, err := newChannel.Accept()
	if err != nil {
		return
	}
	defer channel.Close()
	go ssh.DiscardRequests(requests)
	tunnel := &Tunnel{Start: &pb.ForwardStart{JobId: ss.job, Rank: ss.rank, Port: int32(to.Port)}, OnStatus: func(string) {},
		OpenStream: func(ctx context.Context) (pb.ClusterService_ForwardClient, error) { return ss.cluster.Forward(ctx) }}
	if err := tunnel.ForwardConn(ctx, channel); err != nil && ctx.Err() == nil {
		ss.onError(err)
	}
}

// stdioConn adapts standard input and output to net.Conn.
type stdioConn struct {
	io.Reader
	io.Writer
}

func (stdioConn) Close() error                     { return nil }
func (stdioConn) LocalAddr() net.Addr              { return &net.UnixAddr{Net: "unix", Name: "stdio"} }
func (stdioConn) RemoteAddr() net.Addr             { return &net.UnixAddr{Net: "unix", Name: "stdio"} }
func (stdioConn) SetDeadline(time.Time) error      { return nil }
func (stdioConn) SetReadDeadline(time.Time) error  { return nil }
func (stdioConn) SetWriteDeadline(time.Time) error { return nil }
