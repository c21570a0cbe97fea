package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// transferMethod is a way to copy a file from one host to another.
type transferMethod struct {
	name string
	// serve starts the server on the source host and returns a function that stops the server.
	serve func(l *testbed, source int, file string) (stop func(), err error)
	// fetch copies the file into the receiver's directory and returns the elapsed seconds.
	fetch func(ctx context.Context, l *testbed, source, receiver int, file, into string) (float64, error)
}

const (
	peerPort     = 7410
	rsyncPort    = 7411
	sshPort      = 7412
	fetchTimeout = 5 * time.Minute
)

// selfPath is the path of this executable, whose "peer" subcommand runs one end of a transfer.
var selfPath = must(os.Executable())

func must(path string, err error) string {
	if err != nil {
		panic(fmt.Errorf("find this program's own file: %w", err))
	}
	return path
}

// baselineMethods returns minimal TCP, TLS and gRPC implementations, which show the cost of a copy
// without llmos.
func baselineMethods() []transferMethod {
	out := []transferMethod{}
	for _, kind := range []string{"tcp", "tls", "grpc"} {
		out = append(out, transferMethod{name: kind,
			serve: func(_ *testbed, source int, file string) (func(), error) {
				return startServer(hostCommand(source, selfPath, "peer", "serve", kind, fmt.Sprintf("%s:%d", hostIP(source), peerPort), file))
			},
			fetch: func(ctx context.Context, _ *testbed, source, receiver int, _, into string) (float64, error) {
				return runSelfTimed(ctx, hostCommand(receiver, selfPath, "peer", "fetch", kind, fmt.Sprintf("%s:%d", hostIP(source), peerPort), into+"/file"))
			}})
	}
	return out
}

// startServer starts cmd and waits until it prints "ready". The returned function kills the
// process.
func startServer(cmd *exec.Cmd) (func(), error) {
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	stop := func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil || strings.TrimSpace(line) != "ready" {
		stop()
		return nil, fmt.Errorf("%s did not start: %q: %w", cmd, line, err)
	}
	return stop, nil
}

// runSelfTimed runs a command that prints its elapsed seconds last, and returns that value.
func runSelfTimed(ctx context.Context, cmd *exec.Cmd) (float64, error) {
	out, err := runForOutput(ctx, cmd)
	if err != nil {
		return 0, err
	}
	lines := strings.Fields(out)
	if len(lines) == 0 {
		return 0, fmt.Errorf("%s said nothing", cmd)
	}
	return strconv.ParseFloat(lines[len(lines)-1], 64)
}

// runForOutput runs cmd and returns its standard output. It returns an error if the command fails
// or exceeds fetchTimeout.
func runForOutput(ctx context.Context, cmd *exec.Cmd) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		if cmd.Process != nil {
			_ = cmd.Process.Kill()
		}
	})()
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return "", fmt.Errorf("%s: %w: %s", cmd, err, exit.Stderr)
	}
	return string(out), err
}

// runTimed runs a command that does not report its own time, and returns the wall-clock seconds.
func runTimed(ctx context.Context, cmd *exec.Cmd) (float64, error) {
	began := time.Now()
	_, err := runForOutput(ctx, cmd)
	return time.Since(began).Seconds(), err
}

// peerMain implements the "peer" subcommand and returns the exit code. The arguments are "serve
// KIND ADDRESS FILE", "fetch KIND ADDRESS FILE", or one of relay, keep, follow, encode and decode
// followed by that command's arguments.
func peerMain(args []string) int {
	if len(args) > 2 {
		if own, ok := map[string]func([]string) error{"relay": relayMain, "keep": serveCheckpointsMain, "follow": fetchCheckpointsMain, "encode": encodeMain, "decode": decodeMain}[args[0]]; ok {
			if err := own(args[1:]); err != nil {
				fmt.Fprintf(os.Stderr, "%s: %v\n", args[0], err)
				return 1
			}
			return 0
		}
	}
	if len(args) != 4 {
		fmt.Fprintln(os.Stderr, "peer: give serve or fetch, kind, address and file")
		return 2
	}
	ends := map[string]func(addr, file string) error{
		"serve tcp": serveStream(plainListen), "fetch tcp": fetchStream(plainDial),
		"serve tls": serveStream(tlsListen), "fetch tls": fetchStream(tlsDial),
		"serve grpc": serveGRPC, "fetch grpc": fetchGRPC,
		"serve llmos": serveLLMOS, "fetch llmos": fetchLLMOS("llmos"),
		"serve llmos_open": serveLLMOS, "fetch llmos_open": fetchLLMOS("llmos_open"),
	}
	end, ok := ends[args[0]+" "+args[1]]
	if !ok {
		fmt.Fprintln(os.Stderr, "peer: unknown", args[0], args[1])
		return 2
	}
	if err := end(args[2], args[3]); err != nil {
		fmt.Fprintln(os.Stderr, "peer:", err)
		return 1
	}
	return 0
}

const bufferBytes = 1 << 20

// copyFile copies through a 1 MiB buffer, which measured faster than sendfile and splice on
// loopback and on links between namespaces.
func copyFile(w io.Writer, r io.Reader) error {
	_, err := io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{r}, make([]byte, bufferBytes))
	return err
}
