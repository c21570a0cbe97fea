package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

const ok200 = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"

// ask returns a raw HTTP/1.1 chat completion request with the given body and additional header
// fields.
func ask(body string, fields ...string) string {
	return "POST /v1/chat/completions HTTP/1.1\r\nHost: localhost\r\n" + strings.Join(append(fields, ""), "\r\n") +
		fmt.Sprintf("Content-Length: %d\r\n\r\n%s", len(body), body)
}

// TestMalformedRequestClosesConnection sends a valid request after each malformed one. The gateway
// must not process the valid request, because it cannot know where that request starts.
func TestMalformedRequestClosesConnection(t *testing.T) {
	r := newRig(t)
	r.service("m", &pb.ServiceSpec{}, script(t, answers(ok200)))
	good := ask(`{"model":"m"}`)
	for name, c := range map[string]struct{ text, status string }{
		"both framings":  {"POST /v1/x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" + good, "400 Bad Request"},
		"two lengths":    {"POST /v1/x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\nContent-Length: 0\r\n\r\n" + good, "400 Bad Request"},
		"folded field":   {"GET /v1/models HTTP/1.1\r\nHost: localhost\r\nX: a\r\n b\r\n\r\n" + good, "400 Bad Request"},
		"NUL":            {"GET /v1/models HTTP/1.1\r\nHost: localhost\r\nX: a\x00b\r\n\r\n" + good, "400 Bad Request"},
		"bare LF":        {"GET /v1/models HTTP/1.1\nHost: localhost\n\n" + good, "400 Bad Request"},
		"gzip coding":    {"POST /v1/x HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: gzip, chunked\r\n\r\n" + good, "501 Not Implemented"},
		"TLS":            {"\x16\x03\x01\x00\x05hello\n\n" + good, "400 Bad Request"},
		"HTTP/2":         {"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + good, "505 HTTP Version Not Supported"},
		"head too long":  {"GET / HTTP/1.1\r\nHost: localhost\r\nX: " + strings.Repeat("a", maxHeadBytes) + "\r\n\r\n", "431 Request Header Fields Too Large"},
		"bad chunk":      {"POST /v1/x HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n" + good, "400 Bad Request"},
		"body too large": {"POST /v1/x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999999\r\n\r\n" + good, "413 Request Entity Too Large"},
	} {
		got := r.raw(c.text)
		if !strings.HasPrefix(got, "HTTP/1.1 "+c.status+"\r\n") || strings.Count(got, "HTTP/1.1 ") != 1 || !strings.Contains(got, `{"error":{"message":"`) {
			t.Errorf("%s: %q, want one answer: %s", name, got, c.status)
		}
	}
}

func TestOneEmptyLineBeforeRequestIsIgnored(t *testing.T) {
	r := newRig(t)
	r.service("m", &pb.ServiceSpec{}, script(t, answers(ok200)))
	good := ask(`{"model":"m"}`)
	got := r.raw("\r\n" + good + "\r\n" + good + "\r\n\r\n" + good)
	if strings.Count(got, "HTTP/1.1 200 OK\r\n") != 2 || strings.Count(got, "HTTP/1.1 400 ") != 1 {
		t.Errorf("got %q, want two successes and a 400 for the two empty lines", got)
	}
}

// TestInvalidRequestBodyDoesNotCloseConnection checks that a connection can be reused after a rejected body,
// because the body's length is known.
func TestInvalidRequestBodyDoesNotCloseConnection(t *testing.T) {
	r := newRig(t)
	r.service("m", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{BodyBytes: 50}}, script(t, answers(ok200)))
	last := ask(`{"model":"m"}`, "Connection: close")
	for body, pickReq := range map[string]string{
		`{"model":`: "400", `[]`: "400", `{"model":"other"}`: "404", `{"model":"m","x":"` + strings.Repeat("a", 50) + `"}`: "413", "": "400",
	} {
		got := r.raw(ask(body) + last)
		if !strings.HasPrefix(got, "HTTP/1.1 "+pickReq+" ") || !strings.Contains(got, "HTTP/1.1 200 OK\r\n") || !strings.HasSuffix(got, "{}") {
			t.Errorf("%s: %q, want %s and then 200", body, got, pickReq)
		}
	}
	chunked := "POST /v1/chat/completions HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n5;x=y\r\n{\"mod\r\n8\r\nel\":\"m\"}\r\n0\r\nTrailer: a\r\n\r\n"
	if got := r.raw(chunked + last); strings.Count(got, "HTTP/1.1 200 OK\r\n") != 2 {
		t.Errorf("a body in chunks: %q", got)
	}
}

func TestMalformedReplicaResponseReturnsBadGateway(t *testing.T) {
	for name, c := range map[string]struct{ answer, want string }{
		"not HTTP":            {"hello\r\n\r\n", "502"},
		"both framings":       {"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n{}", "502"},
		"head without an end": {"HTTP/1.1 200 OK\r\nX: " + strings.Repeat("a", upstreamBufferSize), "502"},
		"split in its head":   {"HTTP/1.1 200 OK\r\nX: a\x00\r\nContent-Length: 2\r\n\r\n{}", "502"},
		"half of a body":      {"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 20\r\n\r\n{", "502"},
		"half of a chunk":     {"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n9\r\n{", "502"},
		"a bad chunk":         {"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\nxyz\r\n{", "502"},
		"unasked protocol":    {"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n", "502"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.service("m", &pb.ServiceSpec{}, script(t, func(nc net.Conn, in *bufio.Reader) {
				if _, err := http.ReadRequest(in); err == nil {
					_, _ = io.WriteString(nc, c.answer)
				}
			}))
			got := r.raw(ask(`{"model":"m"}`, "Connection: close"))
			if !strings.HasPrefix(got, "HTTP/1.1 "+c.want+" ") || strings.Count(got, "HTTP/1.1 ") != 1 {
				t.Errorf("%q, want %s", got, c.want)
			}
		})
	}
}

// TestUnsolicitedReplicaResponseIsDiscarded uses a replica that sends two responses to one request.
// No client may receive the second response.
func TestUnsolicitedReplicaResponseIsDiscarded(t *testing.T) {
	r := newRig(t)
	secret := "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret"
	r.service("m", &pb.ServiceSpec{}, script(t, answers(ok200+secret)))
	for range 5 {
		if _, body := r.post("m", ""); body != "{}" {
			t.Fatalf("got %q", body)
		}
	}
	said := make(chan struct{})
	late := script(t, func(nc net.Conn, in *bufio.Reader) { // This replica sends the extra response while the connection is idle.
		for {
			if _, err := http.ReadRequest(in); err != nil {
				return
			}
			_, _ = io.WriteString(nc, ok200)
			_, _ = io.WriteString(nc, secret)
			said <- struct{}{}
		}
	})
	r.service("late", &pb.ServiceSpec{}, late)
	for range 5 {
		if _, body := r.post("late", ""); body != "{}" {
			t.Fatalf("got %q", body)
		}
		<-said
	}
}

func TestBrokenStreamEndsWithErrorEvent(t *testing.T) {
	r := newRig(t)
	r.service("m", &pb.ServiceSpec{}, script(t, func(nc net.Conn, in *bufio.Reader) {
		if _, err := http.ReadRequest(in); err == nil { // Send one complete event and half of a second event.
			_, _ = io.WriteString(nc, "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\nb\r\ndata: {}\n\n\n\r\n8\r\ndata: {\"\r\n")
		}
	}))
	pickReq := "data: {}\n\n\ndata: " + `{"error":{"message":"the replica closed the connection in the middle of the response","type":"server_error","param":null,"code":"replica_failed"}}` + "\n\n"
	if resp, body := r.post("m", `,"stream":true`); resp.StatusCode != 200 || body != pickReq {
		t.Errorf("%d %q, want %q", resp.StatusCode, body, pickReq)
	}
}

func TestClientDisconnectClosesEngineConnection(t *testing.T) {
	r := newRig(t)
	working, apiErr := make(chan struct{}), make(chan error, 1)
	r.service("m", &pb.ServiceSpec{}, script(t, func(nc net.Conn, in *bufio.Reader) {
		req, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		_, _ = io.Copy(io.Discard, req.Body)
		close(working)
		_, err = in.ReadByte()
		apiErr <- err
	}))
	nc := r.dial()
	if _, err := io.WriteString(nc, ask(`{"model":"m"}`)); err != nil {
		t.Fatal(err)
	}
	<-working
	_ = nc.Close()
	select {
	case err := <-apiErr:
		if err == nil {
			t.Error("the engine was sent something instead")
		}
	case <-time.After(testTime):
		t.Error("the engine goes on")
	}
}

func TestGatewayRespondsToExpect100Continue(t *testing.T) {
	r := newRig(t)
	r.service("m", &pb.ServiceSpec{}, script(t, answers(ok200)))
	nc := r.dial()
	defer nc.Close()
	body := `{"model":"m"}`
	_, _ = fmt.Fprintf(nc, "POST /v1/completions HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n", len(body))
	in := bufio.NewReader(nc)
	if line, err := in.ReadString('\n'); err != nil || line != "HTTP/1.1 100 Continue\r\n" {
		t.Fatalf("%q %v", line, err)
	}
	_, _ = in.ReadString('\n')
	_, _ = io.WriteString(nc, body)
	if resp, err := http.ReadResponse(in, nil); err != nil || resp.StatusCode != 200 {
		t.Errorf("%v %v", resp, err)
	}
}
