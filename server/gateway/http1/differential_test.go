package http1

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/http/httpguts"
)

// This file compares the parser with net/http. The parser may reject more requests than net/http,
// but both must read every accepted request in the same way.

const differentialRuns = 100_000

var validRequests = []string{
	"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
	"GET http://b:80/x?y HTTP/1.1\r\nHost: [::1]:80\r\nConnection: close\r\n\r\n",
	"OPTIONS * HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
	"POST /v1/x HTTP/1.1\r\nHost: a.b:1\r\nContent-Length: 3\r\n\r\nabcGET",
	"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3;x\r\nabc\r\n0\r\nA: b\r\n\r\nGET",
	"PUT / HTTP/1.1\r\ntransfer-encoding:\tChunked \r\nhost: a\r\n\r\n1\r\na\r\n0A\r\n0123456789\r\n0\r\n\r\nGET",
}

var (
	insertedText   = []string{" ", "\t", "\r", "\n", "\r\n", "\v", "\x00", "\x7f", "\x85", "\u00a0", ",", ";", ":", "0", "1", "f", "+", "-", "%", "[", "]", "@", "<", `"`, "/", "?", "#", "chunked"}
	insertedFields = []string{"Host: b", "Host:", "Content-Length: 0", "Content-Length: 03", "Transfer-Encoding: chunked", "Transfer-Encoding: identity",
		"Connection: close", "Connection: keep-alive, Content-Length", "Expect: 100-continue", " folded"}
	// unicodeFolds replaces letters with the non-ASCII characters that Unicode folds to them.
	unicodeFolds = strings.NewReplacer("k", "\u212a", "s", "\u017f")
)

// mutateRequest returns text with one random change.
func mutateRequest(random *rand.Rand, text string) string {
	at := random.IntN(len(text))
	before, after := text[:at], text[at:]
	switch random.IntN(5) {
	case 0:
		return before + after[1:]
	case 1:
		return before + string([]byte{byte(random.Uint32())}) + after[1:]
	case 2:
		return before + strings.Replace(after, "\r\n", "\r\n"+insertedFields[random.IntN(len(insertedFields))]+"\r\n", 1)
	case 3:
		n := min(len(after), 4)
		return before + unicodeFolds.Replace(after[:n]) + after[n:]
	}
	return before + insertedText[random.IntN(len(insertedText))] + after
}

func TestParserAgreesWithNetHTTPOnMutatedRequests(t *testing.T) {
	for _, text := range validRequests {
		if !checkParserAgreesWithNetHTTP(t, []byte(text)) {
			t.Errorf("checkParserAgreesWithNetHTTP(%q) = false for a valid request, want true", text)
		}
	}
	random, compared := rand.New(rand.NewPCG(9112, 1)), 0
	for range differentialRuns {
		text := validRequests[random.IntN(len(validRequests))]
		for range 1 + random.IntN(3) {
			text = mutateRequest(random, text)
		}
		if checkParserAgreesWithNetHTTP(t, []byte(text)) {
			compared++
		}
	}
	if compared < differentialRuns/10 {
		t.Errorf("%d of %d mutated requests were accepted and compared, want at least 10%%", compared, differentialRuns)
	}
}

func FuzzRequest(f *testing.F) {
	for _, text := range validRequests {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, raw []byte) { checkParserAgreesWithNetHTTP(t, raw) })
}

// checkParserAgreesWithNetHTTP fails the test if the parser accepts raw and net/http reads raw differently.
// It reports whether the whole request was compared.
func checkParserAgreesWithNetHTTP(t *testing.T, raw []byte) (comparedAll bool) {
	r, err := parseRequest(string(raw))
	if err != nil {
		return false
	}
	stdInput := bufio.NewReader(bytes.NewReader(raw))
	std, err := http.ReadRequest(stdInput)
	if urlErr := (*url.Error)(nil); errors.As(err, &urlErr) || err != nil && strings.Contains(err.Error(), "bad trailer key") {
		return false // The gateway forwards the target without decoding it, and drops the Trailer field.
	}
	if err != nil {
		t.Fatalf("Parse(%q) succeeded, want an error as from net/http: %v", raw, err)
	}
	if string(r.Method) != std.Method || !strings.HasSuffix(std.RequestURI, string(r.Target)) || r.IsHTTP10 != (std.ProtoMinor == 0) || r.Close != std.Close ||
		r.Body.Chunked != (len(std.TransferEncoding) > 0) || !r.Body.Chunked && r.Body.Length != std.ContentLength {
		t.Fatalf("Parse(%q) =\n%+v\nwant the same request as net/http:\n%+v", raw, r, std)
	}
	// net/http decodes percent-encoded bytes in the host of an absolute target.
	if !httpguts.ValidHostHeader(string(r.Host)) || string(r.Host) != std.Host && !slices.Contains(r.Host, '%') {
		t.Fatalf("Parse(%q) returned host %q, want a valid host equal to net/http's %q", raw, r.Host, std.Host)
	}
	end, _, _ := FindHeadEnd(raw, 0)
	body, rest, complete := splitBody(r.Body, bytes.Clone(raw[end:]))
	if !complete {
		return false
	}
	stdBody, err := io.ReadAll(std.Body)
	if err != nil && r.Body.Chunked && isKnownChunkDifference(raw[end:], err) {
		return false
	}
	stdRest, _ := io.ReadAll(stdInput)
	if err != nil || !bytes.Equal(body, stdBody) || !bytes.Equal(rest, stdRest) {
		t.Fatalf("request %q has body %q followed by %q, want net/http's body %q followed by %q (error %v)", raw, body, rest, stdBody, stdRest, err)
	}
	return true
}

// splitBody returns the decoded body at the start of b and the bytes that follow the body.
func splitBody(f Framing, b []byte) (body, rest []byte, complete bool) {
	if f.Chunked {
		var c ChunkDecoder
		n, read, done, _ := c.Decode(b)
		return b[:n], b[read:], done
	}
	n := min(f.Length, int64(len(b)))
	return b[:n], b[n:], n == f.Length
}

var spaceBeforeExtension = regexp.MustCompile(`(?m)^[[:xdigit:]]+[ \t]+;`)

// isKnownChunkDifference reports whether net/http rejected a chunked body for an expected reason.
// RFC 9112 allows whitespace before an extension, and the gateway discards trailers unparsed.
func isKnownChunkDifference(body []byte, err error) bool {
	return spaceBeforeExtension.Match(body) || strings.Contains(err.Error(), "trailer") || strings.Contains(err.Error(), "malformed MIME header")
}
