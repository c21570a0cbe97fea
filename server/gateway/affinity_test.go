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
		r := newRig(t)
		var addrs []string
		for i := range 4 {
			addrs = append(addrs, engineOf(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, i) }))
		}
		route := r.service("page", &pb.ServiceSpec{Traffic: &pb.TrafficSpec{Affinity: affinity}}, addrs...)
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
					t.Fatalf("%s: user %d was with replica %s and finds %s", affinity, user, first, by)
				}
			}
			found[first] = true
		}
		if len(found) < 2 {
			t.Errorf("%s: all users are with one replica", affinity)
		}
		route.Endpoints = route.Endpoints[:1] // Remove all other replicas.
		r.publish()
		if status, _, body := r.with("GET", "/services/page/", "", "X-Session", "7", "Cookie", "llmos-replica-page=1"); status != 200 {
			t.Errorf("%s: with its replica gone a client gets %d %s", affinity, status, body)
		}
	}
}
