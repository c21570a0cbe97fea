package web

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

const (
	maxExecMessageBytes = 64 << 10 // per client message
	execTermType        = "xterm-256color"
)

// serveExec connects a WebSocket to a command in a task. It uses the same RPC and permissions as
// llmos exec.
func (ah *apiHandler) serveExec(w http.ResponseWriter, r *http.Request) {
	rank, isExec := strings.CutSuffix(r.PathValue("rank"), ":exec")
	if !isExec {
		ah.serveNotFound(w, r)
		return
	}
	// A browser sends its client certificate with cross-origin requests too. The handshake is a
	// GET, but a shell can change things, so apply the CSRF check for a POST.
	writes := *r
	writes.Method = http.MethodPost
	if ah.csrf.Check(&writes) != nil {
		writeErrorWithStatus(w, http.StatusForbidden, deniedf("cross-origin requests cannot open a shell").Hint("open the web console directly from this server"))
		return
	}
	start, err := parseExecRequest(r, rank)
	if err != nil {
		writeError(w, err)
		return
	}
	if !strings.EqualFold(r.Header.Get("Upgrade"), "websocket") {
		w.Header().Set("Upgrade", "websocket")
		writeErrorWithStatus(w, http.StatusUpgradeRequired, invalidf("this endpoint requires a WebSocket connection").Hint("connect with a WebSocket client over HTTP/1.1, or use llmos exec"))
		return
	}
	who, _ := transport.PeerIdentity(r.Context())
	release, err := ah.streams.acquire(who.MemberID)
	if err != nil {
		writeError(w, err)
		return
	}
	defer release()
	conn, err := websocket.Accept(w, r, nil)
	if err != nil {
		return // Accept has written the error response
	}
	conn.SetReadLimit(maxExecMessageBytes)
	ctx, cancel := context.WithCancelCause(rpcContext(r))
	defer cancel(nil)
	t := &execSession{conn: conn, ctx: ctx, cancel: cancel, start: start}
	go t.pingLoop()
	err = ah.services.CallBidiStream(ctx, pb.ClusterService_Exec_FullMethodName, t.readInput, t.writeOutput)
	t.closeWithStatus(cmp.Or(context.Cause(ctx), err))
}

// parseExecRequest parses the job, rank, command and terminal settings. A single command parameter
// is run by /bin/sh. Repeated command parameters form the argument list. Without a command, the
// user's shell is run.
func parseExecRequest(r *http.Request, rank string) (*pb.ExecStart, error) {
	start, size := &pb.ExecStart{JobId: r.PathValue("job_id")}, &pb.TerminalSize{}
	n, err := strconv.ParseInt(rank, 10, 32)
	if err != nil || n < 0 {
		return nil, invalidf("invalid rank %s", fault.Quoted(rank)).Hint("use an integer; ranks start at 0").At("rank", 0)
	}
	start.Rank = int32(n)
	for name, values := range r.URL.Query() { // map order only affects which error is reported
		text, err := values[len(values)-1], error(nil)
		switch name {
		case "command":
			if start.Command = values; len(values) == 1 {
				start.Command = []string{"/bin/sh", "-c", text}
			}
		case "tty":
			start.Terminal, err = strconv.ParseBool(cmp.Or(text, "true"))
		case "rows":
			size.Rows, err = parseTerminalDimension(text)
		case "cols":
			size.Columns, err = parseTerminalDimension(text)
		default:
			return nil, invalidf("there is no parameter %s", fault.Quoted(name)).Hint("the valid parameters are cols, command, rows and tty").At(name, 0)
		}
		if err != nil {
			return nil, invalidf("parameter %s has the invalid value %s", name, fault.Quoted(text)).Hint("set tty to true or false, and set rows and cols to integers up to 65535").At(name, 0)
		}
	}
	if start.Terminal {
		start.Term = execTermType
		if size.Rows > 0 && size.Columns > 0 {
			start.Size = size
		}
	}
	return start, nil
}

func parseTerminalDimension(text string) (uint32, error) {
	n, err := strconv.ParseUint(text, 10, 16)
	return uint32(n), err
}

// execSession adapts one WebSocket to the client side of an Exec call.
type execSession struct {
	conn   *websocket.Conn
	ctx    context.Context
	cancel context.CancelCauseFunc
	start  *pb.ExecStart // nil after it has been sent
	exit   *pb.ExecEnd   // nil until the command exits
}

// readInput fills m with the next Exec input: the start message first, and then the client's
// messages. A client disconnect ends the command.
func (s *execSession) readInput(m proto.Message) error {
	in := m.(*pb.ExecInput)
	if s.start != nil {
		in.Input = &pb.ExecInput_Start{Start: s.start}
		s.start = nil
		return nil
	}
	kind, data, err := s.conn.Read(s.ctx)
	if err != nil {
		s.cancel(io.EOF)
		return io.EOF
	}
	if kind == websocket.MessageBinary {
		in.Input = &pb.ExecInput_Stdin{Stdin: data}
		return nil
	}
	var payload struct {
		Rows, Cols uint16
		End        bool
	}
	strict := json.NewDecoder(bytes.NewReader(data))
	strict.DisallowUnknownFields()
	switch err := strict.Decode(&payload); {
	case err == nil && payload.End:
		in.Input = &pb.ExecInput_StdinEnd{StdinEnd: true}
	case err == nil && payload.Rows > 0 && payload.Cols > 0:
		in.Input = &pb.ExecInput_Size{Size: &pb.TerminalSize{Rows: uint32(payload.Rows), Columns: uint32(payload.Cols)}}
	default:
		err := invalidf("invalid shell control message %s", fault.Quoted(string(data[:min(len(data), 100)]))).
			Hint(`send {"rows": 24, "cols": 80} or {"end": true} as a text message, and send keyboard input as binary messages`)
		s.cancel(err)
		return err
	}
	return nil
}

// writeOutput sends the command's output to the client and saves the exit status.
func (s *execSession) writeOutput(m proto.Message) error {
	out := m.(*pb.ExecOutput)
	text := out.GetStdout()
	if len(text) == 0 {
		text = out.GetStderr()
	}
	if end := out.GetEnd(); end != nil {
		s.exit = end
	}
	if len(text) == 0 {
		return nil
	}
	return s.writeMessage(websocket.MessageBinary, text)
}

func (s *execSession) writeMessage(kind websocket.MessageType, data []byte) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.ctx), writeTimeout)
	defer cancel()
	return s.conn.Write(ctx, kind, data)
}

// pingLoop sends periodic pings, so that proxies do not close the connection as idle.
func (s *execSession) pingLoop() {
	tick := time.NewTicker(keepAliveInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			_ = s.conn.Ping(s.ctx)
		case <-s.ctx.Done():
			return
		}
	}
}

// closeWithStatus sends the command's exit status, or the error, and closes the WebSocket.
func (s *execSession) closeWithStatus(err error) {
	if errors.Is(err, io.EOF) {
		_ = s.conn.CloseNow() // the client has disconnected
		return
	}
	last, _ := json.Marshal(struct {
		ExitCode int32  `json:"exit_code"`
		Reason   string `json:"reason,omitempty"`
	}{s.exit.GetExitCode(), s.exit.GetReason()})
	if err == nil && s.exit == nil {
		err = fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the connection to the task was closed").Hint("reconnect to the task")
	}
	if err != nil {
		last, _ = marshalErrorJSON(err)
	}
	if s.writeMessage(websocket.MessageText, last) == nil {
		_ = s.conn.Close(websocket.StatusNormalClosure, "")
	}
	_ = s.conn.CloseNow()
}
