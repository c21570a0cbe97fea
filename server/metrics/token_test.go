package metrics_test

import (
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/fsm/state"
	"llmos/server/metrics"
)

const testToken = "0123456789abcdef"

func TestMetricsEndpointRequiresValidToken(t *testing.T) {
	for _, c := range []struct {
		token, path, header string
		want                int
	}{
		{"", "/metrics", "", 200},
		{testToken, "/metrics", "Bearer " + testToken, 200},
		{testToken, "/metrics", "bearer " + testToken, 200},
		{testToken, "/metrics", "", 401},
		{testToken, "/metrics", "Bearer " + testToken[1:], 401},
		{testToken, "/metrics", "Basic " + testToken, 401},
		{testToken, "/other", "", 401},
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		go func() { _ = metrics.Serve(t.Context(), l, &fakeSource{st: state.New()}, c.token) }()
		req, _ := http.NewRequest(http.MethodGet, "http://"+l.Addr().String()+c.path, nil)
		req.Header.Set("Authorization", c.header)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != c.want || strings.Contains(string(body), "llmos_") != (c.want == 200) {
			t.Errorf("case %+v: the metrics endpoint returned status %d and body %.80q, want status %d and metrics only with 200", c, resp.StatusCode, body, c.want)
		}
	}
}

func TestMetricsTokenIsReadFromFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "token")
	invalid := name + " must contain one token of 16 to 4096 printable ASCII characters without spaces"
	for content, want := range map[string]string{testToken + "\r\n": testToken, "\n": invalid, "short": invalid,
		testToken + "\n" + testToken: invalid, strings.Repeat("a", 5000): invalid} {
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := metrics.ReadTokenFile(name)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("ReadTokenFile() with content %.40q = %q, want %q", content, got, want)
		}
	}
}
