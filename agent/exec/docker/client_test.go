package docker

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
)

// newClientWithFakeRuntime starts a fake container runtime with one handler per API path, and
// returns a client that is connected to it.
func newClientWithFakeRuntime(t *testing.T, says map[string]http.HandlerFunc) *Client {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/version", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"ApiVersion": "1.41", "MinAPIVersion": "1.12", "Components": [{"Name": "docker-init", "Version": "0.19.0"}]}`)
	})
	for path, f := range says {
		mux.HandleFunc("/v1.41"+path, f)
	}
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	c, err := Dial(context.Background(), socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func textResponseHandler(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

func TestClientNegotiatesAPIVersion(t *testing.T) {
	for _, c := range []struct {
		newest, oldest, wrong string
		want                  int
	}{
		{"1.41", "1.12", "", 41}, {"1.50", "1.24", "", 44}, {"1.60", "1.48", "", 48}, {"1.40", "", "", 40},
		{"1.39", "1.12", "the runtime's API version is 1.39, but 1.40 or later is required", 0},
		{"2.0", "2.0", `unsupported API version "2.0"`, 0}, {"", "", `unsupported API version ""`, 0},
	} {
		got, err := negotiateAPIVersion(c.newest, c.oldest)
		if got != c.want || (err == nil) != (c.wrong == "") || err != nil && err.Error() != c.wrong {
			t.Errorf("negotiateAPIVersion() for the range %s to %s = %d, %v; want %d, %q", c.oldest, c.newest, got, err, c.want, c.wrong)
		}
	}
}

func TestClientReportsDaemonErrors(t *testing.T) {
	c := newClientWithFakeRuntime(t, map[string]http.HandlerFunc{
		"/images/absent/json":  textResponseHandler(404, `{"message": "no such image: absent"}`),
		"/containers/c/start":  textResponseHandler(500, "plain words"),
		"/containers/c/kill":   textResponseHandler(409, ""),
		"/containers/gone":     textResponseHandler(404, `{"message": "no such container"}`),
		"/containers/c/attach": textResponseHandler(404, `{"message": "no such container"}`),
		"/images/create":       textResponseHandler(200, `{"status": "Pulling"}`+"\n"+`{"error": "no basic auth credentials"}`),
	})
	ctx := context.Background()
	if !c.HasInit() {
		t.Error("HasInit() = false for a runtime with an init binary, want true")
	}
	if _, err := c.InspectImage(ctx, "absent"); !IsNotFound(err) || err.Error() != "no such image: absent" {
		t.Errorf("InspectImage() returned %v, want the not-found error \"no such image: absent\"", err)
	}
	if err := c.Start(ctx, "c"); err == nil || err.Error() != "plain words" {
		t.Errorf("Start() returned %v, want the runtime's message \"plain words\"", err)
	}
	if err := c.Kill(ctx, "c", "SIGTERM"); !IsConflict(err) || IsNotFound(err) {
		t.Errorf("Kill() returned %v, want a conflict error", err)
	}
	if err := c.Remove(ctx, "gone"); err != nil {
		t.Errorf("Remove() for a missing container returned %v, want success", err)
	}
	if _, err := c.Attach(ctx, "c"); !IsNotFound(err) {
		t.Errorf("Attach() returned %v, want a not-found error", err)
	}
	if err := c.Pull(ctx, "private/image", "", func(PullProgress) {}); err == nil || err.Error() != "no basic auth credentials" {
		t.Errorf("Pull() returned %v, want \"no basic auth credentials\"", err)
	}
	if _, err := Dial(ctx, "/no/such.sock"); err == nil || !strings.HasPrefix(err.Error(), "the container runtime at /no/such.sock is not responding: ") {
		t.Errorf("Dial() for a missing socket returned %v, want an error that the runtime is not responding", err)
	}
}

func TestPullDefaultsToLatestTag(t *testing.T) {
	asked := make(chan string, 8)
	c := newClientWithFakeRuntime(t, map[string]http.HandlerFunc{"/images/create": func(_ http.ResponseWriter, r *http.Request) { asked <- r.URL.Query().Encode() }})
	for reference, want := range map[string]string{
		"busybox": "fromImage=busybox&tag=latest", "host:5000/busybox": "fromImage=host%3A5000%2Fbusybox&tag=latest",
		"busybox:1": "fromImage=busybox%3A1", "a/b@sha256:00": "fromImage=a%2Fb%40sha256%3A00",
	} {
		if err := c.Pull(context.Background(), reference, "", func(PullProgress) {}); err != nil {
			t.Fatal(err)
		}
		if got := <-asked; got != want {
			t.Errorf("Pull(%s) requested %s, want %s", reference, got, want)
		}
	}
}

func attachStreamFrame(kind byte, data string) []byte {
	header := make([]byte, frameHeaderBytes)
	header[0] = kind
	binary.BigEndian.PutUint32(header[4:], uint32(len(data)))
	return append(header, data...)
}

func TestAttachSplitsStdoutAndStderr(t *testing.T) {
	sent := bytes.Join([][]byte{attachStreamFrame(1, "one "), attachStreamFrame(2, "oops"), attachStreamFrame(1, ""), attachStreamFrame(1, "two")}, nil)
	c := newClientWithFakeRuntime(t, map[string]http.HandlerFunc{"/containers/c/attach": func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := w.(http.Hijacker).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()
		_, _ = conn.Write(append([]byte("HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"), sent...))
	}})
	s, err := c.Attach(context.Background(), "c")
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	var out, errs strings.Builder
	if err := s.Demux(&out, &errs); err != nil || out.String() != "one two" || errs.String() != "oops" {
		t.Errorf("Demux() wrote stdout %q and stderr %q (error %v), want \"one two\" and \"oops\"", out.String(), errs.String(), err)
	}
	for name, cut := range map[string][]byte{"header": sent[:3], "frame": sent[:10], "kind": attachStreamFrame(9, "x")} {
		s := &Stream{r: bufio.NewReader(bytes.NewReader(cut))}
		if err := s.Demux(io.Discard, io.Discard); err == nil {
			t.Errorf("Demux() accepted a stream with a bad %s, want an error", name)
		}
	}
}

func TestRegistryHostIsParsedFromImage(t *testing.T) {
	for image, want := range map[string]string{"busybox": "docker.io", "a/b:1": "docker.io", "localhost/a": "localhost",
		"127.0.0.1:5000/a:1": "127.0.0.1:5000", "ghcr.io/a/b@sha256:00": "ghcr.io"} {
		if got := RegistryHost(image); got != want {
			t.Errorf("RegistryHost(%s) = %s, want %s", image, got, want)
		}
	}
}
