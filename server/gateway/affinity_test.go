package gateway

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestSessionAffinityKeepsClientOnSameReplica covers cookie, client address and header affinity. A
// client whose replica is removed must get another replica.
func TestSessionAffinityKeepsClientOnSameReplica(t *testing.T) {
	for _, affinity := range []string{"cookie", "client", "header X-Session"} {
		r := startTestGateway(t)
		var addrs []string
		for i := range 4 {
			addrs = append(addrs, startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, i) }))
		}
		route := r.addService("page", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{Affinity: affinity}}, addrs...)
		found := map[string]bool{}
		for user := range 30 {
			jar, err := cookiejar.New(nil)
			if err != nil {
				t.Fatal(err)
			}
			browser := &http.Client{Jar: jar}
			first := ""
			for again := range 6 {
				req, err := http.NewRequest("GET", r.url("/services/page/"), nil)
				if err != nil {
					t.Fatal(err)
				}
				req.Header.Set("X-Session", fmt.Sprint(user))
				req.Header.Set("X-Forwarded-For", fmt.Sprintf("10.0.0.%d", user))
				resp, err := browser.Do(req)
				if err != nil {
					t.Fatal(err)
				}
				by, _ := io.ReadAll(resp.Body)
				_ = resp.Body.Close()
				if again == 0 {
					first = string(by)
				}
				if string(by) != first {
					t.Fatalf("affinity %s: user %d moved from replica %s to %s, want the same replica", affinity, user, first, by)
				}
			}
			found[first] = true
		}
		if len(found) < 2 {
			t.Errorf("affinity %s: all users were routed to one replica, want at least 2 replicas", affinity)
		}
		route.Endpoints = route.Endpoints[:1] // Remove all other replicas.
		r.publishRoutes()
		if status, _, body := r.sendRequest("GET", "/services/page/", "", "X-Session", "7", "Cookie", "llmos-replica-page=1"); status != 200 {
			t.Errorf("affinity %s: a request whose replica was removed returned %d %s, want 200", affinity, status, body)
		}
	}
}
