package e2e

import (
	"net/http"
	"strings"
	"testing"

	"github.com/coder/websocket"
)

// TestWebSocketExecRunsTerminalSession opens a terminal in a task through a follower's WebSocket
// API. It sets the terminal size, sends input and checks the exit code.
func TestWebSocketExecRunsTerminalSession(t *testing.T) {
	c := startCluster(t, 2, 1, "none")
	w := newHTTPAPIClient(t, c, c.Servers[1].Addr)
	if status, body := w.do("POST", "/api/v1/jobs", `{"spec": {"name": "long", "roles": [{"name": "worker", "count": 1, "command": ["sleep", "600"]}]}}`); status != 200 {
		t.Fatalf("POST /api/v1/jobs returned %d %s, want 200", status, body)
	}
	secure := w.client.Transport.(*http.Transport).TLSClientConfig.Clone()
	secure.NextProtos = []string{"http/1.1"}
	dialOptions := &websocket.DialOptions{HTTPClient: &http.Client{Transport: &http.Transport{TLSClientConfig: secure}}}
	conn, _, err := websocket.Dial(c.Ctx, "wss://"+w.addr+"/api/v1/jobs/long/ranks/0:exec?tty&rows=24&cols=80&command=sh", dialOptions)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.CloseNow()
	for _, m := range []struct {
		kind websocket.MessageType
		text string
	}{{websocket.MessageText, `{"rows": 31, "cols": 97}`}, {websocket.MessageBinary, "stty size; exit 7\n"}} {
		if err := conn.Write(c.Ctx, m.kind, []byte(m.text)); err != nil {
			t.Fatal(err)
		}
	}
	screen, last := "", ""
	for last == "" {
		kind, data, err := conn.Read(c.Ctx)
		if err != nil {
			t.Fatalf("cannot read from the WebSocket: %v; output so far: %q", err, screen)
		}
		if kind == websocket.MessageText {
			last = string(data)
		} else {
			screen += string(data)
		}
	}
	if !strings.Contains(screen, "31 97") || last != `{"exit_code":7}` {
		t.Errorf("the terminal shows %q and the last message is %s, want the size 31 97 and exit code 7", screen, last)
	}
}
