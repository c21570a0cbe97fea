package importer

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
)

func TestMemberCannotImportFromClusterHostsExceptMirrors(t *testing.T) {
	const node = "192.0.2.7" // the dialer rejects the address before it sends a packet
	mirror := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/redirect" {
			http.Redirect(w, r, "http://"+node+":20000/results", http.StatusFound)
		}
	}))
	defer mirror.Close()
	t.Setenv(importsource.MirrorsEnv, "https://other.example, "+mirror.URL)
	member := newMemberTransport(t.Context(), []string{node})
	member.guarded.(*guardedTransport).proxy = http.ProxyURL(nil)
	for address, isAllowed := range map[string]bool{
		mirror.URL + "/file":           true,
		mirror.URL + "/redirect":       false,
		"http://127.0.0.1:1/file":      false,
		"http://" + node + "/file":     false,
		"http://[::ffff:" + node + "]": false,
	} {
		resp, err := newDownloadClient(member).Get(address)
		if err == nil {
			_ = resp.Body.Close()
		}
		if isBlocked := errors.As(err, new(blockedAddrError)); isBlocked == isAllowed || isAllowed && err != nil {
			t.Errorf("the request for %s returned %v, want allowed = %t", address, err, isAllowed)
		}
	}
}

func TestOversizedListingsAreRejected(t *testing.T) {
	revision := fmt.Sprintf(`{"siblings": [{"sha": 1}, []], "sha": %q}`, strings.Repeat("a", 40))
	directories := "[" + strings.Repeat("{},", maxBucketObjects/2) + "{}]"
	for _, c := range []struct{ name, url, reply, want string }{
		{"entries over several pages", "hf://org/model", directories, "too many files"},
		{"a large entry", "hf://org/model", `[{"path": "` + strings.Repeat("a", 4*maxHubValueBytes) + `"}]`, "did not respond like a Hugging Face hub"},
		{"a large page of a bucket", "s3://bucket/prefix/?region=r&endpoint=", "<ListBucketResult>" + strings.Repeat("<Contents/>", 50_000) + "</ListBucketResult>", "more than 20,000 entries"},
	} {
		t.Run(c.name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				reply := c.reply
				if strings.Contains(r.URL.Path, "/revision/") {
					reply = revision
				}
				w.Header().Set("Link", `<?cursor=next>; rel="next"`)
				_, _ = io.WriteString(w, reply) // the client may stop reading
			}))
			defer server.Close()
			t.Setenv(importsource.MirrorsEnv, server.URL)
			req := &pb.FetchContentRequest{Url: strings.Replace(c.url, "endpoint=", "endpoint="+server.URL, 1), HubEndpoint: server.URL, AsInput: true, Outside: true}
			if _, err := Resolve(t.Context(), req, nil); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("Resolve() = %v, want an error with %q", err, c.want)
			}
		})
	}
}
