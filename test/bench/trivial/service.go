package trivial

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	replicaArg   = "replica" // argument that makes the calling program run as a service replica
	modelName    = "null"
	maxIdleConns = 64 // idle connections kept per gateway
)

// requestBody is a chat completion request with a prompt of about 1 kB.
var requestBody = `{"model":"` + modelName + `","messages":[{"role":"user","content":"` + strings.Repeat("The gateway is the door. ", 40) + `"}]}`

// responseBody is the fixed response of every replica.
const responseBody = `{"id":"1","object":"chat.completion","created":1,"model":"` + modelName + `","choices":[{"index":0,"message":{"role":"assistant","content":"Yes."},"finish_reason":"stop"}],"usage":{"prompt_tokens":250,"completion_tokens":2,"total_tokens":252}}`

// Service is a client for a stub model that responds immediately and is served through a cluster's
// gateways.
type Service struct {
	gateways []string
	key      string
	client   *http.Client
}

// StartService deploys the stub model and waits until it responds through each of the given
// gateways. The replica runs the current executable, whose main function must call MaybeRunReplica
// first.
func StartService(ctx context.Context, c *rig.Cluster, gateways ...string) (*Service, error) {
	key, err := c.Run(ctx, "key", "create", "--name", "bench", "--quiet")
	if err != nil {
		return nil, err
	}
	if err := submitService(ctx, c); err != nil {
		return nil, err
	}
	s := &Service{gateways: gateways, key: strings.TrimSpace(key), client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: maxIdleConns}}}
	for _, gateway := range gateways {
		if err := wait.Poll(ctx, func() error { return s.sendRequest(ctx, gateway) }); err != nil {
			return nil, fmt.Errorf("the service does not respond: %w", err)
		}
	}
	return s, nil
}

func submitService(ctx context.Context, c *rig.Cluster) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cl, err := c.Client()
	if err != nil {
		return err
	}
	defer cl.Close()
	_, err = cl.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: "bench-service", Spec: &pb.JobSpec{Name: modelName, Kind: pb.JobKind_JOB_KIND_SERVICE, Priority: 50,
		Roles: []*pb.RoleSpec{{Name: "replica", Count: 1, Command: []string{self, replicaArg}, Ports: []string{"http"},
			Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 128 << 20}}},
		Service: &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 1}}})
	return err
}

// SendRequests sends the given number of requests, divided evenly among conns concurrent
// connections. The connections are distributed across the gateways.
func (s *Service) SendRequests(ctx context.Context, requests, conns int) error {
	errs := make([]error, conns)
	var asking sync.WaitGroup
	for i := range errs {
		asking.Go(func() {
			for range requests / conns {
				if errs[i] = s.sendRequest(ctx, s.gateways[i%len(s.gateways)]); errs[i] != nil {
					return
				}
			}
		})
	}
	asking.Wait()
	return cmp.Or(errs...) // the errors are usually identical, so return only the first
}

func (s *Service) sendRequest(ctx context.Context, gateway string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+gateway+"/v1/chat/completions", strings.NewReader(requestBody))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+s.key)
	req.Header.Set("Content-Type", "application/json")
	resp, err := s.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && (resp.StatusCode != http.StatusOK || string(body) != responseBody) {
		err = fmt.Errorf("%s: %s", resp.Status, body)
	}
	return err
}

// Close closes the idle connections to the gateways. The service runs until its cluster stops.
func (s *Service) Close() { s.client.CloseIdleConnections() }

// MaybeRunReplica returns immediately unless StartService started this process as the replica. In
// the replica, MaybeRunReplica serves a fixed response to every request and never returns.
func MaybeRunReplica() {
	if len(os.Args) != 2 || os.Args[1] != replicaArg {
		return
	}
	addr := net.JoinHostPort(os.Getenv("LLMOS_HOST"), os.Getenv("LLMOS_PORT_HTTP"))
	fmt.Fprintln(os.Stderr, http.ListenAndServe(addr, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, responseBody)
	})))
	os.Exit(1)
}
