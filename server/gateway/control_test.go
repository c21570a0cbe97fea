package gateway

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestControlRequestReachesAllReplicasOrNamedReplica(t *testing.T) {
	r := startTestGateway(t)
	var paused [3]atomic.Bool
	var collective sync.WaitGroup
	collective.Add(len(paused))
	var addrs []string
	for i := range paused {
		addrs = append(addrs, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			switch req.URL.Path {
			case "/pause", "/resume":
				paused[i].Store(req.URL.Path == "/pause")
			case "/update_weights":
				collective.Done()
				collective.Wait()
			case "/sleep":
				if i == 1 {
					w.WriteHeader(http.StatusInternalServerError)
				}
			case "/wake_up":
				if i == 2 {
					panic(http.ErrAbortHandler)
				}
			case "/is_paused":
				body = fmt.Append(nil, paused[i].Load())
			default:
				w.WriteHeader(http.StatusNotFound)
			}
			fmt.Fprint(w, i, " ", req.URL.RawQuery, " ", string(body))
		}))
	}
	route := r.addService("m", &pb.ServiceSpec{Engine: "vllm"}, addrs...)
	route.Endpoints[1].Ready = false // as after a pause
	r.publishRoutes()
	plain, control := r.addAPIKey(func(*pb.AccessKey) {}), r.addAPIKey(func(k *pb.AccessKey) { k.Control = true })
	for _, c := range []struct {
		key, request string
		status       int
		answer       string
		paused       string
	}{
		{control, "POST /pause?mode=keep", 200, "0 mode=keep {}", "true true true"},
		{control, "POST /replicas/m-1_1/resume", 200, "1  {}", "true false true"},
		{plain, "GET /replicas/m-1_1/is_paused", 200, "1  false", "true false true"},
		{plain, "POST /replicas/m-1_0/resume", 403, "control_not_allowed", "true false true"},
		{plain, "GET /replicas/m-1_0/v1/models", 403, "control_not_allowed", "true false true"},
		{plain, "POST /new_route", 403, "control_not_allowed", "true false true"},
		{control, "POST /replicas/m-1_9/resume", 404, "replica_not_found", "true false true"},
		{control, "POST /replicas/m-1_0/v1/completions", 400, "cannot name a replica", "true false true"},
		{control, "POST /resume", 200, "0  {}", "false false false"},
		{control, "POST /update_weights", 200, "0  {}", "false false false"},
		{control, "POST /new_route", 404, "0  {}", "false false false"},
		{control, "POST /sleep", 502, `failed on 1 of 3 replicas: m-1_1 answered with status 500: \"1  {}\"; the request succeeded on m-1_0, m-1_2`, "false false false"},
		{control, "POST /wake_up", 502, "m-1_2 did not answer; the request succeeded on m-1_0, m-1_1", "false false false"},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		status, _, answer := r.sendRequest(method, "/services/m"+path, "{}", "Authorization", c.key)
		state := fmt.Sprint(paused[0].Load(), paused[1].Load(), paused[2].Load())
		if status != c.status || !strings.Contains(answer, c.answer) || state != c.paused {
			t.Errorf("control request %s returned %d %s and left the replicas paused = %s, want %+v", c.request, status, answer, state, c)
		}
	}
}

func TestGatewayAvoidsReplicaThatItHasPaused(t *testing.T) {
	r := startTestGateway(t)
	var addrs []string
	for i := range 2 {
		addrs = append(addrs, startHTTPEngine(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, i) }))
	}
	r.addService("m", &pb.ServiceSpec{Engine: "vllm"}, addrs...)
	s := r.table.Load().services["m-1"]
	for _, c := range [][2]string{{"replicas/m-1_0/pause", "1"}, {"pause", "01"}, {"replicas/m-1_0/resume", "0"}} {
		r.sendRequest("POST", "/services/m/"+c[0], "")
		s.mu.Lock()
		s.anyPausedUntil = s.anyPausedUntil.Add(time.Hour) // a slow machine must not end the pause
		for _, replica := range s.replicas {
			replica.pausedUntil = replica.pausedUntil.Add(time.Hour)
		}
		s.mu.Unlock()
		for range 10 {
			if resp, body := r.postChatCompletion("m", ""); resp.StatusCode != 200 || !strings.Contains(c[1], body) {
				t.Errorf("after %s, a request returned status %d from replica %s, want 200 from one of %s",
					c[0], resp.StatusCode, body, c[1])
			}
		}
	}
}
