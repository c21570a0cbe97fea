package docker

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
)

// Stream is a hijacked HTTP connection that carries the input and output of a process in a
// container.
type Stream struct {
	conn net.Conn
	r    *bufio.Reader
}

// Attach returns a stream of the container's stdout and stderr. Earlier output is not included.
func (c *Client) Attach(ctx context.Context, id string) (*Stream, error) {
	query := url.Values{"stream": {"1"}, "stdout": {"1"}, "stderr": {"1"}}
	return c.hijack(ctx, "/containers/"+id+"/attach", query, nil)
}

// hijack sends a POST request and upgrades the connection to a raw stream.
func (c *Client) hijack(ctx context.Context, path string, query url.Values, body any) (*Stream, error) {
	r, err := c.newRequest(ctx, http.MethodPost, path, query, body)
	if err != nil {
		return nil, err
	}
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", "tcp")
	conn, err := c.dial(ctx)
	if err != nil {
		return nil, markUnreachable(err)
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	if err := r.Write(conn); err != nil {
		conn.Close()
		return nil, markUnreachable(err)
	}
	buffered := bufio.NewReader(conn)
	resp, err := http.ReadResponse(buffered, r)
	if err != nil {
		conn.Close()
		return nil, markUnreachable(err)
	}
	if resp.StatusCode != http.StatusSwitchingProtocols && resp.StatusCode != http.StatusOK {
		defer conn.Close()
		defer resp.Body.Close()
		return nil, decodeAPIError(resp)
	}
	return &Stream{conn: conn, r: buffered}, nil
}

// Close closes the connection.
func (s *Stream) Close() error { return s.conn.Close() }

// Write writes to the process's standard input.
func (s *Stream) Write(b []byte) (int, error) { return s.conn.Write(b) }

// Read reads the output of a process that has a terminal, where stdout and stderr are combined. For
// a process without a terminal, use Demux.
func (s *Stream) Read(b []byte) (int, error) { return s.r.Read(b) }

// CloseWrite closes the process's standard input.
func (s *Stream) CloseWrite() error {
	if half, ok := s.conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

const (
	frameHeaderBytes = 8
	frameStderr      = 2
)

// Demux copies the multiplexed output of a process without a terminal to stdout and stderr. It
// returns nil when the runtime ends the stream.
func (s *Stream) Demux(stdout, stderr io.Writer) error {
	var header [frameHeaderBytes]byte
	for {
		if _, err := io.ReadFull(s.r, header[:]); err != nil {
			if err == io.EOF {
				return nil
			}
			return err
		}
		dst := stdout
		switch header[0] {
		case frameStderr:
			dst = stderr
		case 0, 1:
		default:
			return fmt.Errorf("the container's output stream has a frame of unknown type %d", header[0])
		}
		if _, err := io.CopyN(dst, s.r, int64(binary.BigEndian.Uint32(header[4:]))); err != nil {
			return err
		}
	}
}

// ExecConfig describes an additional command to run in a running container.
type ExecConfig struct {
	AttachStdin, AttachStdout, AttachStderr, Tty bool

	Cmd, Env   []string
	User       string
	WorkingDir string `json:",omitempty"`

	ConsoleSize *[2]uint16 `json:",omitempty"` // terminal rows and columns; ignored before API version 1.42
}

// CreateExec creates an exec instance in a running container and returns the instance's ID.
func (c *Client) CreateExec(ctx context.Context, container string, e ExecConfig) (id string, err error) {
	var created struct {
		ID string `json:"Id"`
	}
	err = c.post(ctx, "/containers/"+container+"/exec", nil, e, &created)
	return created.ID, err
}

// StartExec starts an exec instance and returns the stream for the command's input and output.
func (c *Client) StartExec(ctx context.Context, id string, terminal bool) (*Stream, error) {
	return c.hijack(ctx, "/exec/"+id+"/start", nil, map[string]bool{"Detach": false, "Tty": terminal})
}

// ResizeExec changes the terminal size of an exec instance.
func (c *Client) ResizeExec(ctx context.Context, id string, rows, cols uint16) error {
	return c.post(ctx, "/exec/"+id+"/resize", url.Values{"h": {strconv.Itoa(int(rows))}, "w": {strconv.Itoa(int(cols))}}, nil, nil)
}

// ExecState is the status of an exec instance.
type ExecState struct {
	Running  bool
	ExitCode int
	PID      int `json:"Pid"`
}

// InspectExec returns the status of an exec instance.
func (c *Client) InspectExec(ctx context.Context, id string) (s ExecState, err error) {
	return s, c.get(ctx, "/exec/"+id+"/json", nil, &s)
}
