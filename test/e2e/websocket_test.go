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
	ctx, c := start(t, 2, 1, "none")
	w := newWebsite(t, c, c.Servers[1].Addr)
	if status, body := w.do("POST", "/api/v1/jobs", `{"spec": {"name": "long", "roles": [{"name": "worker", "count": 1, "command": ["sleep", "600"]}]}}`); status != 200 {
		t.Fatalf("%d %s", status, body)
	}
	secure := w.client.Transport.(*http.Transport).TLSClientConfig.Clone()
	secure.NextProtos = []string{"http/1.1"}
	talk := &websocket.DialOptions{HTTPClient: &http.Client{Transport: &http.Transport{TLSClientConfig: secure}}}
	conn, _, err := websocket.Dial(ctx, "wss://"+w.addr+"/api/v1/jobs/long/ranks/0:exec?tty&rows=24&cols=80&command=sh", talk)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.CloseNow()
	for _, m := range []struct {
		kind websocket.MessageType
		text string
	}{{websocket.MessageText, `{"rows": 31, "cols": 97}`}, {websocket.MessageBinary, "stty size; exit 7\n"}} {
		if err := conn.Write(ctx, m.kind, []byte(m.text)); err != nil {
			t.Fatal(err)
		}
	}
	screen, last := "", ""
	for last == "" {
		kind, data, err := conn.Read(ctx)
		if err != nil {
			t.Fatalf("%v after %q", err, screen)
		}
		if kind == websocket.MessageText {
			last = string(data)
		} else {
			screen += string(data)
		}
	}
	if !strings.Contains(screen, "31 97") || last != `{"exit_code":7}` {
		t.Errorf("the screen has %q, and the end is %s", screen, last)
	}
}
