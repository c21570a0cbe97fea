package http1

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// parseRequest parses a request head as the gateway does.
func parseRequest(text string) (*Request, error) {
	b := []byte(text)
	end, _, err := FindHeadEnd(b, 0)
	if err != nil {
		return nil, err
	}
	if end == 0 {
		return nil, io.ErrUnexpectedEOF
	}
	r := &Request{}
	return r, r.Parse(b[:end])
}

func TestParseRejectsMalformedRequests(t *testing.T) {
	for _, c := range []struct {
		name, text string
		status     int
	}{
		{"bare LF", "GET / HTTP/1.1\nHost: a\n\n", 400},
		{"no version", "GET /\r\nHost: a\r\n\r\n", 400},
		{"HTTP/2", "PRI * HTTP/2.0\r\n\r\n", 505},
		{"two blanks", "GET  / HTTP/1.1\r\nHost: a\r\n\r\n", 400},
		{"target with a blank", "GET /a b HTTP/1.1\r\nHost: a\r\n\r\n", 400},
		{"target is no path", "GET a HTTP/1.1\r\nHost: a\r\n\r\n", 400},
		{"CONNECT", "CONNECT a:443 HTTP/1.1\r\nHost: a\r\n\r\n", 400},
		{"no Host", "GET / HTTP/1.1\r\n\r\n", 400},
		{"two Hosts", "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400},
		{"Host with a path", "GET / HTTP/1.1\r\nHost: a/b\r\n\r\n", 400},
		{"both framings", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n", 400},
		{"two lengths", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 3\r\n\r\n", 400},
		{"list of lengths", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3, 3\r\n\r\n", 400},
		{"length with a sign", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +3\r\n\r\n", 400},
		{"length of 2^64", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 18446744073709551616\r\n\r\n", 400},
		{"other coding", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n", 501},
		{"Kelvin sign in chunked", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chun\u212aed\r\n\r\n", 400},
		{"chunked is not last", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, gzip\r\n\r\n", 400},
		{"no chunked", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip\r\n\r\n", 400},
		{"empty coding", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding:\r\n\r\n", 400},
		{"codings in two fields", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n\r\n", 501},
		{"invalid Host with an absolute target", "GET http://a/ HTTP/1.1\r\nHost: <a>\r\n\r\n", 400},
		{"invalid host in the target", "GET http://a?b/ HTTP/1.1\r\nHost: a\r\n\r\n", 400},
		{"coding twice", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n", 400},
		{"coding with a tab inside", "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \vchunked\r\n\r\n", 400},
		{"coding in HTTP/1.0", "POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n", 400},
		{"blank before the colon", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length : 3\r\n\r\n", 400},
		{"folded field", "GET / HTTP/1.1\r\nHost: a\r\nX: b\r\n c\r\n\r\n", 400},
		{"folded first field", "GET / HTTP/1.1\r\n Host: a\r\n\r\n", 400},
		{"no colon", "GET / HTTP/1.1\r\nHost: a\r\nabc\r\n\r\n", 400},
		{"no name", "GET / HTTP/1.1\r\nHost: a\r\n: b\r\n\r\n", 400},
		{"NUL in a value", "GET / HTTP/1.1\r\nHost: a\r\nX: b\x00c\r\n\r\n", 400},
		{"CR in a value", "GET / HTTP/1.1\r\nHost: a\r\nX: b\rc\r\n\r\n", 400},
		{"NUL in a name", "GET / HTTP/1.1\r\nHost: a\r\nX\x00: b\r\n\r\n", 400},
		{"expects more", "POST / HTTP/1.1\r\nHost: a\r\nExpect: 200-ok\r\n\r\n", 417},
		{"too many fields", "GET / HTTP/1.1\r\nHost: a\r\n" + strings.Repeat("X: b\r\n", maxHeaderFields) + "\r\n", 431},
	} {
		_, err := parseRequest(c.text)
		var e *Error
		if !errors.As(err, &e) || e.Status != c.status {
			t.Errorf("%s: Parse() returned %v, want status %d", c.name, err, c.status)
		}
	}
}

func TestParseAcceptsValidRequests(t *testing.T) {
	r, err := parseRequest("POST http://gate:80/v1/x?y=1 HTTP/1.1\r\nHost: other\r\nConnection: X-Secret, keep-alive, Host\r\nX-Secret: 1\r\ntransfer-encoding:  Chunked \r\nExpect: 100-continue\r\n\r\n")
	if err != nil {
		t.Fatal(err)
	}
	if string(r.Target) != "/v1/x?y=1" || string(r.Host) != "gate:80" || !r.Body.Chunked || !r.ExpectsContinue || r.Close || r.IsIdempotent() {
		t.Errorf("Parse() = %+v, want a chunked, non-idempotent keep-alive request for /v1/x?y=1 on gate:80 that expects 100-continue", r)
	}
	if r.Fields[2].Kind != FieldHopByHop || r.Fields[0].Kind != FieldHost {
		t.Errorf("Parse() returned fields %+v, want X-Secret marked as hop-by-hop and Host kept although Connection lists both", r.Fields)
	}
	if r, err := parseRequest("GET / HTTP/1.0\r\n\r\n"); err != nil || !r.Close || !r.IsHTTP10 || !r.Body.IsEmpty() {
		t.Errorf("Parse() of an HTTP/1.0 request = %+v, %v, want Close, IsHTTP10 and an empty body", r, err)
	}
	if r, err := parseRequest("GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n"); err != nil || r.Close {
		t.Errorf("Parse() of an HTTP/1.0 keep-alive request = %+v, %v, want Close = false", r, err)
	}
	if r, err := parseRequest("GET /ws HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\r\n"); err != nil || string(r.Upgrade) != "websocket" {
		t.Errorf("Parse() of an upgrade request = %+v, %v, want Upgrade = websocket", r, err)
	}
}

func TestEndOfHeadersIsFoundInByteByByteInput(t *testing.T) {
	text := "GET / HTTP/1.1\r\nHost: a\r\n\r\nrest"
	looked := 0
	for n := range len(text) {
		end, next, err := FindHeadEnd([]byte(text[:n]), looked)
		if err != nil {
			t.Fatal(err)
		}
		if want := strings.Index(text, "rest"); end > 0 || n >= want {
			if end != want || n != want {
				t.Fatalf("FindHeadEnd() = %d after %d bytes, want %d as soon as the head is complete", end, n, want)
			}
			return
		}
		looked = next
	}
}

func TestResponseParserDeterminesBodyFraming(t *testing.T) {
	for _, c := range []struct{ method, text, want string }{
		{"GET", "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n", "200 {3 false false} close=false"},
		{"HEAD", "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n", "200 {0 false false} close=false"},
		{"GET", "HTTP/1.1 204 No Content\r\n\r\n", "204 {0 false false} close=false"},
		{"GET", "HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n", "304 {0 false false} close=false"},
		{"GET", "HTTP/1.0 200 OK\r\n\r\n", "200 {0 false true} close=true"},
		{"GET", "HTTP/1.1 200\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n", "200 {0 true false} close=true"},
		{"GET", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n", "the Content-Length and Transfer-Encoding headers cannot be used together"},
		{"GET", "HTTP/2 200\r\n\r\n", "the response does not start with an HTTP/1.x status line"},
		{"GET", "HTTP/1.1 99 No\r\n\r\n", "the response has an invalid status code"},
		{"GET", "HTTP/1.1 2000\r\n\r\n", "the response has an invalid status code"},
		{"GET", "HTTP/1.1 200 O\x00K\r\n\r\n", "the response status line contains a control character"},
	} {
		var r Response
		got := ""
		if err := r.Parse([]byte(c.text), c.method); err != nil {
			got = err.Error()
		} else {
			got = fmt.Sprintf("%d %v close=%v", r.Status, r.Body, r.Close)
		}
		if got != c.want {
			t.Errorf("Response.Parse() for method %s and text %q = %s, want %s", c.method, c.text, got, c.want)
		}
	}
}

// TestChunkDecoderHandlesArbitrarySplits feeds a chunked body to the decoder in random pieces, and
// expects the same content each time.
func TestChunkDecoderHandlesArbitrarySplits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var wire, content []byte
		for _, chunk := range rapid.SliceOf(rapid.SliceOfN(rapid.Byte(), 1, 40)).Draw(t, "chunks") {
			wire = fmt.Appendf(wire, rapid.SampledFrom([]string{"%x\r\n", "%X;a=b\r\n", "%x \t;a\r\n", "000%x\r\n"}).Draw(t, "size"), len(chunk))
			wire = append(append(wire, chunk...), "\r\n"...)
			content = append(content, chunk...)
		}
		wire = append(wire, rapid.SampledFrom([]string{"0\r\n\r\n", "0\r\nA: b\r\nC: d\r\n\r\n"}).Draw(t, "end")...)
		wire = append(wire, "GET"...) // These bytes start the next request.
		var c ChunkDecoder
		var got []byte
		for done := false; !done; {
			piece := bytes.Clone(wire[:min(len(wire), rapid.IntRange(1, 20).Draw(t, "piece"))])
			n, read, end, err := c.Decode(piece)
			if err != nil {
				t.Fatal(err)
			}
			got, wire, done = append(got, piece[:n]...), wire[read:], end
		}
		if !bytes.Equal(got, content) || string(wire) != "GET" {
			t.Fatalf("Decode() produced %q and left %q unread, want %q with \"GET\" unread", got, wire, content)
		}
	})
}

func TestChunkDecoderRejectsMalformedChunks(t *testing.T) {
	for _, text := range []string{"\r\n", "g\r\n", "-1\r\n", " 1\r\n", "1 \r\n", "1 1\r\n", "0x1\r\n", "1\n", "1\rx", ";a\r\n", "1;\x00\r\n",
		"1\r\nab", "1\r\na\n", "1\r\na\rb", "0\r\n\n", "0\r\nA: \x01\r\n", "fffffffffffffffff\r\n",
		"1;" + strings.Repeat("a", maxChunkSizeLineBytes) + "\r\n", "0\r\n" + strings.Repeat("A: b\r\n", maxTrailerBytes)} {
		var c ChunkDecoder
		if _, _, _, err := c.Decode([]byte(text)); err == nil {
			t.Errorf("Decode(%.20q) succeeded, want an error for a malformed chunk", text)
		}
	}
}

func TestParseValidatesHostHeader(t *testing.T) {
	for want, hosts := range map[bool][]string{
		true:  {"", "a", "a:", "My_host.example.:80", "10.0.0.1:7380", "[::1]", "[::ffff:10.0.0.1]:80", "a%2Db"},
		false: {`<a>"b:c`, "a:b", "a:1:2", ":80", "::1", "[::1", "[::1]x", "[]", "[a]", "[1.2.3.4]", "[::1%25lo]", "a,b", "a b", "u@a", "a%2", "a#", "é"},
	} {
		for _, host := range hosts {
			if _, err := parseRequest("GET / HTTP/1.1\r\nHost: " + host + "\r\n\r\n"); (err == nil) != want {
				t.Errorf("Parse() with Host %q returned %v, want valid = %v", host, err, want)
			}
		}
	}
}

func TestParseDoesNotAllocate(t *testing.T) {
	for _, host := range []string{"gateway.example.org:7380", "[fd00::7]:7380"} {
		head := []byte("POST /v1/x HTTP/1.1\r\nHost: " + host + "\r\nConnection: keep-alive, X-A\r\nX-A: b\r\nTransfer-Encoding: chunked\r\n\r\n")
		var r Request
		var err error
		if n := testing.AllocsPerRun(100, func() { err = r.Parse(head) }); n != 0 || err != nil {
			t.Errorf("Parse() with Host %s made %v allocations and returned %v, want no allocations and no error", host, n, err)
		}
	}
}
