package mpi

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"

	"llmos/proto/util/ctxtime"
	"llmos/transport/collective"
)

// runRemoteLauncher replaces ssh for mpirun. It runs command in the task that host names, waits for
// the command and returns its exit code.
func runRemoteLauncher(host, command string) (int, error) {
	p, err := rankConfigFromEnv()
	if err != nil {
		return exitSetupFailed, err
	}
	rank, err := rankFromHostname(host, p.World)
	if err != nil {
		return exitSetupFailed, err
	}
	if err := os.WriteFile(startedMarkerPath(os.Getenv(stateFileEnvVar), rank), nil, 0o600); err != nil {
		return exitSetupFailed, fmt.Errorf("cannot record that rank %d was started: %w", rank, err)
	}
	conf, err := collective.TLS(p.Config)
	if err != nil {
		return exitSetupFailed, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
	defer cancel()
	conn, err := dialWithRetry(ctx, conf, p.peers[rank])
	if err != nil {
		return exitSetupFailed, fmt.Errorf("cannot connect to rank %d at %s to start it: %w", rank, p.peers[rank], err)
	}
	defer conn.Close()
	if err := json.NewEncoder(conn).Encode(launchRequest{Command: command}); err != nil {
		return exitSetupFailed, fmt.Errorf("cannot send the start request to rank %d: %w", rank, err)
	}
	var a launchResponse
	if err := json.NewDecoder(conn).Decode(&a); err != nil {
		return 1, fmt.Errorf("lost the connection to the task of rank %d: %w", rank, err)
	}
	return a.Code, nil
}

// dialWithRetry retries dialTLS until it succeeds or ctx is canceled. The peer task may not have
// started yet, or a task of the previous attempt may still hold the port.
func dialWithRetry(ctx context.Context, conf *tls.Config, addr string) (net.Conn, error) {
	var last error
	for {
		conn, err := dialTLS(ctx, conf, addr)
		if err == nil {
			return conn, nil
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if ctxtime.Sleep(ctx, dialRetryDelay) != nil {
			return nil, errors.Join(last, ctx.Err())
		}
	}
}

// dialTLS makes one attempt to connect and complete the TLS handshake.
func dialTLS(ctx context.Context, conf *tls.Config, addr string) (net.Conn, error) {
	raw, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, conf)
	handshakeCtx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	if err := conn.HandshakeContext(handshakeCtx); err != nil {
		raw.Close()
		return nil, err
	}
	return conn, nil
}
