package serve

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"
)

// TestMain runs the counting engine or the echo engine instead of the tests when the binary is
// started as a task.
func TestMain(m *testing.M) {
	if os.Getenv(echoEngineEnv) != "" {
		fmt.Fprintln(os.Stderr, runEchoEngine())
		os.Exit(1)
	}
	if os.Getenv(countPauseEnv) == "" {
		os.Exit(m.Run())
	}
	fmt.Fprintln(os.Stderr, runCountingEngine())
	os.Exit(1)
}

func TestLoadGeneratorDetectsMalformedStreams(t *testing.T) {
	chunk := func(content string) string {
		return `data: {"choices":[{"index":0,"delta":{"content":"` + content + `"},"finish_reason":null}]}` + "\n\n"
	}
	const finish = `data: {"choices":[{"index":0,"delta":{},"finish_reason":"stop"}]}` + "\n\n"
	const done = "data: [DONE]\n\n"
	for _, c := range []struct{ name, stream, want string }{
		{"whole", chunk("1") + chunk("2") + finish + done, ""},
		{"a number is missing", chunk("1") + chunk("3") + finish + done, "this does not come after 1"},
		{"a number comes twice", chunk("1") + chunk("1") + finish + done, "this does not come after 1"},
		{"too short", chunk("1") + finish + done, "too early"},
		{"no end", chunk("1") + chunk("2"), "without an error"},
		{"cut", chunk("1") + `data: {"error":{"message":"the replica is gone","type":"server_error"}}` + "\n\n", errAborted.Error() + ": the replica is gone"},
		{"half an event", chunk("1") + `data: {"choi` + "\n\n", "no event"},
	} {
		res := &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(c.stream))}
		a := verifyStream(res, 2)
		if got := fmt.Sprint(a.err); c.want == "" && a.err != nil || !strings.Contains(got, c.want) {
			t.Errorf("%s: verifyStream() returned the error %v, want %q", c.name, a.err, c.want)
		}
	}
}

// TestLoadGeneratorSkipsUnreachableGateway runs the load generator directly against a counting
// engine and one dead address. Every response must be complete.
func TestLoadGeneratorSkipsUnreachableGateway(t *testing.T) {
	engine := httptest.NewServer(&countingEngine{pause: time.Microsecond, name: "a"})
	defer engine.Close()
	gone := httptest.NewServer(http.NotFoundHandler())
	gone.Close()
	l := newLoadGenerator("count", "", gone.URL, engine.URL)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	ended := make(chan struct{})
	go func() { defer close(ended); l.run(ctx, 4) }()
	if err := l.waitForRequests(ctx, 50); err != nil {
		t.Fatal(err)
	}
	cancel()
	<-ended
	got := l.takeStats()
	if got.completed < 50 || got.aborted+got.disconnected+len(got.failures) > 0 || got.failovers == 0 || got.byReplica["a"] != got.completed {
		t.Errorf("the load generator reported %s with the failures %v, want at least 50 complete responses, a failover and no failure", &got, got.failures)
	}
}
