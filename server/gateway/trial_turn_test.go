package gateway

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

func TestSuspectWaitsForTurnOfItsGateway(t *testing.T) {
	const body = `{"model":"m"}`
	request := &exchange{c: &clientConn{}, requestState: requestState{body: []byte(body)}}
	request.c.req.Target = []byte("/v1/completions")
	verdict := &pb.Death{JobId: "m-1", Replica: "second", Request: request.fingerprint(), AgoMs: peerVerdictTimeout.Milliseconds(), Before: &pb.Death{Replica: "first"}}
	for _, c := range []struct {
		name   string
		reply  *pb.ReportTrafficResponse // nil if the leader is unreachable
		status int
		sent   int32
	}{
		{"turn", &pb.ReportTrafficResponse{Gateways: 2}, 200, 1},
		{"no leader", nil, 200, 1},
		{"turn with a verdict", &pb.ReportTrafficResponse{Gateways: 2, Deaths: []*pb.Death{verdict}}, 502, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := startTestGateway(t)
			setReply := func(reply *pb.ReportTrafficResponse) {
				r.mu.Lock()
				defer r.mu.Unlock()
				r.reply = reply
				r.refuse = reply == nil
			}
			setReply(&pb.ReportTrafficResponse{Gateways: 2, DeferredTrials: []string{"m-1"}})
			var sent atomic.Int32
			engine := func(_ http.ResponseWriter, req *http.Request) {
				if req.Method == http.MethodPost {
					sent.Add(1)
				}
			}
			r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, engine), startHTTPEngine(t, engine))
			s := r.table.Load().services["m-1"]
			wait.For(t, "the gateway to learn of the other gateway", func() bool {
				s.mu.Lock()
				defer s.mu.Unlock()
				return s.turn.required
			})
			s.quarantine.blameCrash(request.fingerprint(), crash{replicaID: "first", at: time.Now()})
			answered := make(chan int, 1)
			go func() {
				status, _, _ := r.sendRequest("POST", "/v1/completions", body)
				answered <- status
			}()
			wait.For(t, "the gateway to ask for a turn twice", func() bool { return r.countTurnRequests() >= 2 })
			setReply(c.reply)
			status := wait.Receive(t, "the response", answered, nil)
			if status != c.status || sent.Load() != c.sent {
				t.Errorf("the suspect returned status %d and reached %d replicas, want %d and %d", status, sent.Load(), c.status, c.sent)
			}
		})
	}
}

// countTurnRequests returns the number of times that the gateway has asked for a turn.
func (r *testGateway) countTurnRequests() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, report := range r.reports {
		for _, service := range report.Services {
			if service.WantsTrial {
				n++
			}
		}
	}
	return n
}
