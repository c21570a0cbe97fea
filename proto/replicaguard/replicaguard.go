// Package replicaguard implements the handshake with which a client reaches a replica through the
// replica's guard. The guard runs in the shim, so it survives a restart of the agent.
//
// The guard sends a random challenge. The client replies with a port and an HMAC of the challenge and
// the port. The guard connects to that port of the task and sends one status byte. The connection then
// carries the data of the client and the task unchanged. The package does not import protobuf, because
// the shim links it.
package replicaguard

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"syscall"
	"time"
)

const (
	challengeBytes = 16
	portBytes      = 2

	// handshakeTimeout limits the handshake on both sides.
	handshakeTimeout = 5 * time.Second
)

// The values of the status byte.
const (
	statusConnected byte = iota + 1
	statusNotListening
)

// ErrUnavailable means that the guard did not complete the handshake. The task may still be running.
var ErrUnavailable = errors.New("cannot connect to the replica's guard")

// Dial connects to the port of addr through the guard at guardAddr. Like a direct connection, it fails
// with ECONNREFUSED if the task does not listen.
func Dial(ctx context.Context, dialer *net.Dialer, guardAddr string, key []byte, addr string) (net.Conn, error) {
	_, portText, _ := net.SplitHostPort(addr)
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("invalid replica address %q", addr)
	}
	conn, err := dialer.DialContext(ctx, "tcp", guardAddr)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	detach := context.AfterFunc(ctx, func() { _ = conn.Close() })
	status, err := authenticate(conn, key, uint16(port))
	if !detach() {
		err = ctx.Err()
	}
	if err == nil && status == statusConnected {
		return conn, nil
	}
	_ = conn.Close()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: conn.RemoteAddr(), Err: syscall.ECONNREFUSED}
}

// authenticate performs the client's side of the handshake and returns the status.
func authenticate(conn net.Conn, key []byte, port uint16) (byte, error) {
	challenge := make([]byte, challengeBytes)
	if _, err := io.ReadFull(conn, challenge); err != nil {
		return 0, err
	}
	if _, err := conn.Write(buildReply(key, challenge, port)); err != nil {
		return 0, err
	}
	var status [1]byte
	_, err := io.ReadFull(conn, status[:])
	return status[0], err
}

func buildReply(key, challenge []byte, port uint16) []byte {
	reply := binary.BigEndian.AppendUint16(nil, port)
	mac := hmac.New(sha256.New, key)
	mac.Write(challenge)
	mac.Write(reply)
	return mac.Sum(reply)
}

// Accept performs the guard's side of the handshake. If the client has the key, Accept calls connect with
// the port that the client requests, and returns the connection to the task.
func Accept(client net.Conn, key []byte, connect func(port int) (net.Conn, error)) (net.Conn, error) {
	if err := client.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, err
	}
	challenge := make([]byte, challengeBytes)
	_, _ = rand.Read(challenge) // never fails
	if _, err := client.Write(challenge); err != nil {
		return nil, err
	}
	reply := make([]byte, portBytes+sha256.Size)
	if _, err := io.ReadFull(client, reply); err != nil {
		return nil, err
	}
	port := binary.BigEndian.Uint16(reply)
	if !hmac.Equal(reply, buildReply(key, challenge, port)) {
		return nil, errors.New("the client does not have the guard's key")
	}
	task, err := connect(int(port))
	if errors.Is(err, syscall.ECONNREFUSED) { // any other error must not appear as a crash of the task
		_, _ = client.Write([]byte{statusNotListening})
	}
	if err != nil {
		return nil, err
	}
	_, err = client.Write([]byte{statusConnected})
	if err = errors.Join(err, client.SetDeadline(time.Time{})); err != nil {
		_ = task.Close()
		return nil, err
	}
	return task, nil
}
