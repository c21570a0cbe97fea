// Package notify tests notifications with real servers, agents and receivers on loopback.
package notify

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// secretPath is the part of the webhook URLs that must stay confidential.
const secretPath = "/T0-confidential-path"

// request is a webhook that a receiver got.
type request struct {
	path     string
	header   http.Header
	body     []byte
	accepted bool

	Text string // Slack's format
	ID   string
	Type string
	Data struct {
		Node, Message string
		Job           struct {
			ID        string
			EndReason string `json:"end_reason"`
			Array     map[string]int
			Runs      struct {
				Diverged int
				Best     struct {
					ID         string
					Value      float64
					Parameters map[string]string
				}
			}
		}
	}
}

func (r request) isSignedWith(key string) bool {
	secret, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(key, "whsec_"))
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte(r.header.Get("webhook-id") + "." + r.header.Get("webhook-timestamp") + "." + string(r.body)))
	return r.header.Get("webhook-signature") == "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// receiver records webhooks.
type receiver struct {
	*httptest.Server
	t *testing.T

	mu       sync.Mutex
	requests []request
}

// startReceiver starts a receiver. status returns the response to request n, counted from 0, and may
// block. If status is nil, the receiver accepts everything.
func startReceiver(t *testing.T, status func(n int, r *http.Request) int) *receiver {
	rc := &receiver{t: t}
	rc.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil { // the sender was killed
			return
		}
		got := request{path: r.URL.Path, header: r.Header, body: body}
		if err := json.Unmarshal(body, &got); err != nil {
			t.Errorf("Unmarshal(%s) = %v, want JSON", body, err)
		}
		rc.mu.Lock()
		n := len(rc.requests)
		rc.requests = append(rc.requests, got)
		rc.mu.Unlock()
		code := http.StatusOK
		if status != nil {
			code = status(n, r)
		}
		rc.mu.Lock()
		rc.requests[n].accepted = code == http.StatusOK
		rc.mu.Unlock()
		w.WriteHeader(code)
	}))
	t.Cleanup(func() {
		rc.CloseClientConnections()
		rc.Close()
	})
	return rc
}

func (rc *receiver) url(name string) string { return rc.URL + secretPath + "/" + name }

// received returns the requests to the URL of a name.
func (rc *receiver) received(name string) []request {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(rc.requests), func(r request) bool { return r.path != secretPath+"/"+name })
}

// waitFor returns the first accepted request to the URL of a name whose body contains text.
func (rc *receiver) waitFor(name, text string) (found request) {
	rc.t.Helper()
	wait.For(rc.t, "a webhook to "+name+" with "+text, func() bool {
		for _, found = range rc.received(name) {
			if found.accepted && strings.Contains(string(found.body), text) {
				return true
			}
		}
		return false
	})
	return found
}

func startCluster(t *testing.T, cfg rig.Config) *fixture.Cluster {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	return fixture.Start(t, cfg)
}

var signingKeyPattern = regexp.MustCompile(`whsec_\S+`)

// addWebhook allows the receiver, adds a destination and returns its signing key.
func addWebhook(c *fixture.Cluster, rc *receiver, name string, flags ...string) string {
	c.T.Helper()
	c.MustRun("notify", "allow", rc.URL)
	return signingKeyPattern.FindString(c.MustRun(append([]string{"notify", "add", name, rc.url(name)}, flags...)...))
}

// runWithInput runs a command that must succeed, with text as its standard input.
func runWithInput(c *fixture.Cluster, input string, args ...string) {
	c.T.Helper()
	cmd := c.Command(c.Ctx, args...)
	cmd.Stdin = strings.NewReader(input)
	if out, err := cmd.CombinedOutput(); err != nil {
		c.T.Fatalf("llmos %v = %v with the output %s, want success", args, err, out)
	}
}

// checkRejected checks that a command fails with a message that contains want.
func checkRejected(c *fixture.Cluster, want string, args ...string) {
	c.T.Helper()
	out, err := c.Command(c.Ctx, args...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), want) || strings.Contains(string(out), secretPath) {
		c.T.Errorf("llmos %v = %v with the output %q, want a failure with %q and without the URL", args, err, out, want)
	}
}
