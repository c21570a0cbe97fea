package ondemand

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
)

// This file implements both ends of the protocol with which the FUSE server reads from the agent. A
// request is GET /FILE/OFFSET/SIZE, where FILE is a position in Spec.Files.

const (
	// MaxReadBytes is the size limit of one read.
	MaxReadBytes    = 1 << 20
	maxMessageBytes = 4 << 10
	maxAgentConns   = 16
)

// ReadFunc fills dst with verified data of a file. The range is within the file.
type ReadFunc func(ctx context.Context, file int, offset int64, dst []byte) error

// withSocketPath calls use with a short path of the socket. The real path can exceed the limit of 107 bytes.
func (m Mount) withSocketPath(use func(path string) error) error {
	fd, err := unix.Open(exec.RestoreDir(m.TaskDir), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return use(descriptorPath(fd) + "/" + socketName)
}

// Serve answers the server's reads until stop is called.
func (m Mount) Serve(spec *Spec, read ReadFunc) (stop func(), err error) {
	if err := os.Remove(m.path(socketName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var listener *net.UnixListener
	err = m.withSocketPath(func(path string) (err error) {
		listener, err = net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("listen for the reads of the FUSE server: %w", err)
	}
	listener.SetUnlinkOnClose(false) // the short path is no longer valid
	server := &http.Server{Handler: readHandler{spec, read}, ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(listener) }()
	return func() { _ = server.Close() }, nil
}

type readHandler struct {
	spec *Spec
	read ReadFunc
}

func (h readHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var file uint32
	var offset, size int64
	_, err := fmt.Sscanf(r.URL.Path, "/%d/%d/%d", &file, &offset, &size)
	isWellFormed := err == nil && int(file) < len(h.spec.Files) && offset >= 0
	if !isWellFormed || size < 0 || size > min(MaxReadBytes, h.spec.Files[file].Size-offset) {
		http.Error(w, "invalid read "+r.URL.Path, http.StatusBadRequest)
		return
	}
	data := make([]byte, size)
	if err := h.read(r.Context(), int(file), offset, data); err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	w.Header().Set("Content-Length", strconv.Itoa(len(data)))
	_, _ = w.Write(data) // the server repeats an incomplete read
}

// agentError is the agent's final answer to a read.
type agentError string

func (e agentError) Error() string { return string(e) }

// agentClient reads from whichever agent process serves the socket.
type agentClient struct{ http *http.Client }

func newAgentClient(m Mount) agentClient {
	dial := func(ctx context.Context, _, _ string) (conn net.Conn, err error) {
		err = m.withSocketPath(func(path string) (err error) {
			conn, err = (&net.Dialer{}).DialContext(ctx, "unix", path)
			return err
		})
		return conn, err
	}
	return agentClient{&http.Client{Transport: &http.Transport{DialContext: dial, MaxConnsPerHost: maxAgentConns, MaxIdleConnsPerHost: maxAgentConns}}}
}

// read makes one request. Any error other than an agentError means that the agent is not available.
func (c agentClient) read(ctx context.Context, file int, offset int64, dst []byte) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://agent/%d/%d/%d", file, offset, len(dst)), nil)
	if err != nil {
		return err
	}
	response, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(response.Body, maxMessageBytes))
		return agentError(text)
	}
	_, err = io.ReadFull(response.Body, dst)
	return err
}
