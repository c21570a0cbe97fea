package web

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/coder/websocket"
	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// Exec fakes a command that echoes the messages that it receives, and exits when its input ends.
func (c *fakeClusterService) Exec(stream grpc.BidiStreamingServer[pb.ExecInput, pb.ExecOutput]) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	start := first.GetStart()
	if start.GetJobId() == "nobody" {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %q", start.JobId)
	}
	sendOutput := func(text string) error {
		return stream.Send(&pb.ExecOutput{Output: &pb.ExecOutput_Stdout{Stdout: []byte(text)}})
	}
	if err := sendOutput(fmt.Sprintf("%q %d %v %v", start.Command, start.Rank, start.Terminal, start.Size.GetRows())); err != nil {
		return err
	}
	for {
		in, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			close(c.execEnded)
			return nil
		}
		if err != nil {
			return err
		}
		switch in := in.Input.(type) {
		case *pb.ExecInput_Stdin:
			err = sendOutput(strings.ToUpper(string(in.Stdin)))
		case *pb.ExecInput_Size:
			err = sendOutput(fmt.Sprint(in.Size.Rows, "x", in.Size.Columns))
		case *pb.ExecInput_StdinEnd:
			return stream.Send(&pb.ExecOutput{Output: &pb.ExecOutput_End{End: &pb.ExecEnd{ExitCode: 3}}})
		}
		if err != nil {
			return err
		}
	}
}

// TestExecWebSocketRelaysDataAndControlMessages runs a command over a WebSocket, with binary
// messages for data in both directions and JSON messages for terminal control.
func TestExecWebSocketRelaysDataAndControlMessages(t *testing.T) {
	c := &fakeClusterService{execEnded: make(chan struct{})}
	handler := newTestHandler(c)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = newUserRequest("GET", "/", "").TLS
		handler.ServeHTTP(w, r)
	}))
	defer server.Close()
	dial := func(path, origin string) (*websocket.Conn, *http.Response, error) {
		return websocket.Dial(t.Context(), server.URL+path, &websocket.DialOptions{HTTPHeader: http.Header{"Origin": {origin}}})
	}
	// exchangeMessages sends messages and returns all responses. A message that starts with a brace
	// is sent as text.
	exchangeMessages := func(path string, messages ...string) (responses []string) {
		conn, _, err := dial(path, server.URL)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.CloseNow()
		for {
			kind, data, err := conn.Read(t.Context())
			if err != nil {
				if websocket.CloseStatus(err) != websocket.StatusNormalClosure {
					t.Errorf("the WebSocket for %s ended with %v, want a normal closure", path, err)
				}
				return responses
			}
			if responses = append(responses, string(data)); kind == websocket.MessageText || len(messages) == 0 {
				continue
			}
			kind = websocket.MessageBinary
			if strings.HasPrefix(messages[0], "{") {
				kind = websocket.MessageText
			}
			if err := conn.Write(t.Context(), kind, []byte(messages[0])); err != nil {
				t.Fatal(err)
			}
			messages = messages[1:]
		}
	}
	const shell = "/api/v1/jobs/train-1/ranks/2:exec"
	for _, e := range []struct {
		got  []string
		want string
	}{
		{exchangeMessages(shell+"?command=ps&command=-e&tty&rows=24&cols=80", "ls\n", `{"rows": 30, "cols": 90}`, `{"end": true}`),
			`["ps" "-e"] 2 true 24|LS` + "\n" + `|30x90|{"exit_code":3}`},
		{exchangeMessages(shell+"?command=echo%20a", `{"end":true}`), `["/bin/sh" "-c" "echo a"] 2 false 0|{"exit_code":3}`},
		{exchangeMessages(shell, `{"columns": 3}`), `[] 2 false 0|{"error":{"kind":"ERROR_KIND_INVALID","message":"invalid shell control message \"{\\\"columns\\\": 3}\"",` +
			`"hint":"send {\"rows\": 24, \"cols\": 80} or {\"end\": true} as a text message, and send keyboard input as binary messages","field":"","line":0,"leader_addr":""}}`},
		{exchangeMessages("/api/v1/jobs/nobody/ranks/0:exec"), `{"error":{"kind":"ERROR_KIND_NOT_FOUND","message":"there is no job \"nobody\"","hint":"","field":"","line":0,"leader_addr":""}}`},
	} {
		if got := strings.Join(e.got, "|"); got != e.want {
			t.Errorf("exec WebSocket messages = %s\nwant %s", got, e.want)
		}
	}
	if _, resp, err := dial(shell, "https://elsewhere.example"); err == nil || resp.StatusCode != http.StatusForbidden {
		t.Errorf("dialing the exec WebSocket from another origin returned %v, want status 403", err)
	}
	conn, _, err := dial(shell, server.URL)
	if err != nil {
		t.Fatal(err)
	}
	conn.CloseNow()
	wait.For(t, "the command to end after its client disconnected", func() bool {
		select {
		case <-c.execEnded:
			return true
		default:
			return false
		}
	})
}

func TestExecRejectsInvalidRequestBeforeUpgrade(t *testing.T) {
	handler := newTestHandler(&fakeClusterService{})
	for path, want := range map[string]string{
		"ranks/x:exec":              `400 rank: invalid rank "x" (hint: use an integer; ranks start at 0)`,
		"ranks/0:exec?rows=-1":      `400 rows: parameter rows has the invalid value "-1" (hint: set tty to true or false, and set rows and cols to integers up to 65535)`,
		"ranks/0:exec?shell=fish":   `400 shell: there is no parameter "shell" (hint: the valid parameters are cols, command, rows and tty)`,
		"ranks/0:exec?command=true": `426 this endpoint requires a WebSocket connection (hint: connect with a WebSocket client over HTTP/1.1, or use llmos exec)`,
	} {
		w := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/x/"+path, ""))
		if got := fmt.Sprint(w.Code, " ", fault.Of(decodeErrorResponse(t, w))); got != want {
			t.Errorf("GET %s returned %s\nwant %s", path, got, want)
		}
	}
	if w := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/x/ranks/0", "")); w.Code != http.StatusNotFound {
		t.Errorf("GET of a rank without :exec returned status %d, want 404", w.Code)
	}
}
