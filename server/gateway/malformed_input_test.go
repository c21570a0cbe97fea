package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

const rawOKResponse = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"

// rawChatRequest returns a raw HTTP/1.1 chat completion request with the given body and additional
// header fields.
func rawChatRequest(body string, fields ...string) string {
	return "POST /v1/chat/completions HTTP/1.1\r\nHost: localhost\r\n" + strings.Join(append(fields, ""), "\r\n") +
		fmt.Sprintf("Content-Length: %d\r\n\r\n%s", len(body), body)
}

// TestMalformedRequestClosesConnection sends a valid request after each malformed one. The gateway
// must not process the valid request, because it cannot know where that request starts.
func TestMalformedRequestClosesConnection(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, respondWith(rawOKResponse)))
	good := rawChatRequest(`{"model":"m"}`)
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
		got := r.sendRawRequest(c.text)
		if !strings.HasPrefix(got, "HTTP/1.1 "+c.status+"\r\n") || strings.Count(got, "HTTP/1.1 ") != 1 || !strings.Contains(got, `{"error":{"message":"`) {
			t.Errorf("malformed request %q returned %q, want one JSON error response with status %s", name, got, c.status)
		}
	}
}

func TestOneEmptyLineBeforeRequestIsIgnored(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, respondWith(rawOKResponse)))
	good := rawChatRequest(`{"model":"m"}`)
	got := r.sendRawRequest("\r\n" + good + "\r\n" + good + "\r\n\r\n" + good)
	if strings.Count(got, "HTTP/1.1 200 OK\r\n") != 2 || strings.Count(got, "HTTP/1.1 400 ") != 1 {
		t.Errorf("three requests after empty lines returned %q, want status 200 twice and a 400 for the two empty lines", got)
	}
}

// TestInvalidRequestBodyDoesNotCloseConnection checks that a connection can be reused after a
// rejected body, because the body's length is known.
func TestInvalidRequestBodyDoesNotCloseConnection(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{BodyBytes: 50}}, startRawEngine(t, respondWith(rawOKResponse)))
	last := rawChatRequest(`{"model":"m"}`, "Connection: close")
	for body, want := range map[string]string{
		`{"model":`: "400", `[]`: "400", `{"model":"other"}`: "404", `{"model":"m","x":"` + strings.Repeat("a", 50) + `"}`: "413", "": "400",
	} {
		got := r.sendRawRequest(rawChatRequest(body) + last)
		if !strings.HasPrefix(got, "HTTP/1.1 "+want+" ") || !strings.Contains(got, "HTTP/1.1 200 OK\r\n") || !strings.HasSuffix(got, "{}") {
			t.Errorf("a request with body %s and then a valid request returned %q, want status %s and then 200", body, got, want)
		}
	}
	chunked := "POST /v1/chat/completions HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n5;x=y\r\n{\"mod\r\n8\r\nel\":\"m\"}\r\n0\r\nTrailer: a\r\n\r\n"
	if got := r.sendRawRequest(chunked + last); strings.Count(got, "HTTP/1.1 200 OK\r\n") != 2 {
		t.Errorf("a chunked request and a second request returned %q, want status 200 twice", got)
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
			r := startTestGateway(t)
			r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, func(nc net.Conn, in *bufio.Reader) {
				if _, err := http.ReadRequest(in); err == nil {
					_, _ = io.WriteString(nc, c.answer)
				}
			}))
			got := r.sendRawRequest(rawChatRequest(`{"model":"m"}`, "Connection: close"))
			if !strings.HasPrefix(got, "HTTP/1.1 "+c.want+" ") || strings.Count(got, "HTTP/1.1 ") != 1 {
				t.Errorf("a request to a replica with a malformed response returned %q, want one response with status %s", got, c.want)
			}
		})
	}
}

// TestUnsolicitedReplicaResponseIsDiscarded uses a replica that sends two responses to one request.
// No client may receive the second response.
func TestUnsolicitedReplicaResponseIsDiscarded(t *testing.T) {
	r := startTestGateway(t)
	secret := "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret"
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, respondWith(rawOKResponse+secret)))
	for range 5 {
		if _, body := r.postChatCompletion("m", ""); body != "{}" {
			t.Fatalf("a request to a replica that sends unsolicited responses returned %q, want \"{}\"", body)
		}
	}
	said := make(chan struct{})
	late := startRawEngine(t, func(nc net.Conn, in *bufio.Reader) { // This replica sends the extra response while the connection is idle.
		for {
			if _, err := http.ReadRequest(in); err != nil {
				return
			}
			_, _ = io.WriteString(nc, rawOKResponse)
			_, _ = io.WriteString(nc, secret)
			said <- struct{}{}
		}
	})
	r.addService("late", &pb.ServiceSpec{}, late)
	for range 5 {
		if _, body := r.postChatCompletion("late", ""); body != "{}" {
			t.Fatalf("a request to a replica that sends late unsolicited responses returned %q, want \"{}\"", body)
		}
		<-said
	}
}

func TestBrokenStreamEndsWithErrorEvent(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, func(nc net.Conn, in *bufio.Reader) {
		if _, err := http.ReadRequest(in); err == nil { // Send one complete event and half of a second event.
			_, _ = io.WriteString(nc, "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\nb\r\ndata: {}\n\n\n\r\n8\r\ndata: {\"\r\n")
		}
	}))
	want := "data: {}\n\n\ndata: " + `{"error":{"message":"the replica closed the connection in the middle of the response","type":"server_error","param":null,"code":"replica_failed"}}` + "\n\n"
	if resp, body := r.postChatCompletion("m", `,"stream":true`); resp.StatusCode != 200 || body != want {
		t.Errorf("the broken stream returned %d %q, want 200 %q", resp.StatusCode, body, want)
	}
}

func TestClientDisconnectClosesEngineConnection(t *testing.T) {
	r := startTestGateway(t)
	working, readErr := make(chan struct{}), make(chan error, 1)
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, func(nc net.Conn, in *bufio.Reader) {
		req, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		_, _ = io.Copy(io.Discard, req.Body)
		close(working)
		_, err = in.ReadByte()
		readErr <- err
	}))
	nc := r.dial()
	if _, err := io.WriteString(nc, rawChatRequest(`{"model":"m"}`)); err != nil {
		t.Fatal(err)
	}
	<-working
	_ = nc.Close()
	if err := wait.Receive(t, "the gateway to close the engine connection", readErr, nil); err == nil {
		t.Error("the engine read more data after the client disconnected, want a closed connection")
	}
}

func TestGatewayRespondsToExpect100Continue(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startRawEngine(t, respondWith(rawOKResponse)))
	nc := r.dial()
	defer nc.Close()
	body := `{"model":"m"}`
	_, _ = fmt.Fprintf(nc, "POST /v1/completions HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n", len(body))
	in := bufio.NewReader(nc)
	if line, err := in.ReadString('\n'); err != nil || line != "HTTP/1.1 100 Continue\r\n" {
		t.Fatalf("the first response line for Expect: 100-continue is %q, %v, want HTTP/1.1 100 Continue", line, err)
	}
	_, _ = in.ReadString('\n')
	_, _ = io.WriteString(nc, body)
	if resp, err := http.ReadResponse(in, nil); err != nil || resp.StatusCode != 200 {
		t.Errorf("ReadResponse() after sending the body = %v, %v, want status 200", resp, err)
	}
}
