package cli

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/inspectcmd"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

func (s *fakeServer) ScaleService(_ context.Context, r *pb.ScaleServiceRequest) (*pb.ScaleServiceResponse, error) {
	if r.JobId != "chat" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %s", r.JobId)
	}
	return &pb.ScaleServiceResponse{JobId: fmt.Sprintf("chat-1 (%d, %d)", r.ReplicasMin, r.ReplicasMax)}, nil
}

func (s *fakeServer) CreateAccessKey(_ context.Context, r *pb.CreateAccessKeyRequest) (*pb.CreateAccessKeyResponse, error) {
	key := &pb.AccessKey{Id: "0a1b", Name: r.Name, Queue: r.Queue, Limit: r.Limit}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys = append(s.keys, key)
	return &pb.CreateAccessKeyResponse{Key: "sk-llmos-0a1b-secret", Record: key}, nil
}

func (s *fakeServer) ListAccessKeys(context.Context, *pb.ListAccessKeysRequest) (*pb.ListAccessKeysResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &pb.ListAccessKeysResponse{Keys: s.keys}, nil
}

func (s *fakeServer) RemoveAccessKey(_ context.Context, r *pb.RemoveAccessKeyRequest) (*pb.RemoveAccessKeyResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys = nil
	return &pb.RemoveAccessKeyResponse{}, nil
}

// TestServiceCommandsSendExpectedRequests runs llmos serve and the related commands against a
// fakeServer.
func TestServiceCommandsSendExpectedRequests(t *testing.T) {
	s := &fakeServer{views: []*pb.JobView{clitest.ServiceView(1),
		clitest.ServiceView(1, clitest.ReplicaView(0, clitest.JobRunning, true, ""))},
		status: &pb.ClusterStatus{Gateways: []string{"https://10.0.0.1:7380", "http://127.0.0.1:7380"}}}
	a, out, errOut, _ := startFakeServer(t, s)
	var b strings.Builder
	for _, line := range []string{
		"serve --name chat --replicas 1..4 -- /opt/llama-server -m x.gguf",
		"serve --no-wait -o json -- vllm serve Qwen/Qwen3-0.6B",
		"serve --name files -- python3 -m http.server ${LLMOS_PORT_HTTP}",
		"serve --replicas 0 --model a,b --gpus 2..4 -- vllm serve /m",
		"serve missing.yaml",
		"scale chat 2..4",
		"scale chat many",
		"scale other 2",
		"key ls",
		"key create --name web --queue vision --tokens-per-min 100k",
		"key create --requests-per-min none",
		"key ls",
		"key rm web",
	} {
		out.Reset()
		errOut.Reset()
		code := run(t.Context(), a, strings.Fields(line))
		fmt.Fprintf(&b, "$ llmos %s\n%s", line, out)
		for _, text := range strings.SplitAfter(errOut.String(), "\n") {
			if text != "" {
				fmt.Fprintf(&b, "2> %s", text)
			}
		}
		if code != clibase.ExitOK {
			fmt.Fprintf(&b, "exit code %d\n", code)
		}
	}
	clitest.CheckGolden(t, "serve.golden", b.String())
	for _, r := range s.submitted {
		if !r.Update || r.Spec.Kind != pb.JobKind_JOB_KIND_SERVICE || r.Spec.Service.GetPort() != "http" {
			t.Errorf("the CLI submitted %v, want a service update with the port http", r)
		}
	}
}

func TestPSShowsServicesAndReplicas(t *testing.T) {
	newServiceView := func(service string, replicas int32, status *pb.ServiceStatus) *pb.JobView {
		v := clitest.JobView(service, clitest.JobRunning, 1, 7200)
		v.Tasks, v.Job.Serving, v.Job.Spec.Kind = nil, status, pb.JobKind_JOB_KIND_SERVICE
		v.Job.Serving.Replicas = replicas
		return v
	}
	copyOf := func(service string, n int, state pb.JobState, status *pb.ReplicaStatus) *pb.JobView {
		v := clitest.JobView(fmt.Sprintf("%s_%d", service, n), state, 1, 60)
		v.Job.Parent, v.Job.Replica = service, status
		if state == clitest.JobRunning {
			v.Allocations = []*pb.Allocation{{Devices: []*pb.DeviceGrant{{ShareMilli: 1000}}}}
		} else {
			v.Tasks, v.WaitingReason = nil, "no node has a free device"
		}
		return v
	}
	busy := newServiceView("chat-1", 3, &pb.ServiceStatus{Revision: 4, Rollout: pb.RolloutState_ROLLOUT_STATE_ROLLING})
	busy.Service = &pb.ServiceView{RequestsPerS: 12.44}
	jobs := &pb.ListJobsResponse{Jobs: []*pb.JobView{
		busy, copyOf("chat-1", 4, clitest.JobRunning, &pb.ReplicaStatus{Ready: true}), copyOf("chat-1", 5, clitest.JobRunning, &pb.ReplicaStatus{Reason: "its probes fail"}),
		copyOf("chat-1", 2, clitest.JobRunning, &pb.ReplicaStatus{Ready: true, RetireMs: 1}),
		copyOf("chat-1", 6, clitest.JobPending, &pb.ReplicaStatus{}),
		newServiceView("idle-1", 0, &pb.ServiceStatus{Revision: 1}),
		newServiceView("embed-2", 1, &pb.ServiceStatus{Revision: 1}),
		copyOf("embed-2", 0, clitest.JobRunning, &pb.ReplicaStatus{Ready: true}),
	}}
	a, out, _ := clitest.NewTestApp()
	inspectcmd.ShowJobs(a, jobs, map[string]string{"n-a": "gpu-1"}, false, false)
	out.WriteString("\n")
	inspectcmd.ShowJobs(a, jobs, map[string]string{"n-a": "gpu-1"}, false, true)
	out.WriteString("\n")
	for _, v := range jobs.Jobs {
		if v.Job.Replica != nil && len(v.Tasks) > 0 {
			v.Progress = []*pb.Progress{{Sample: &pb.Sample{CpuMilli: 1500, MemoryBytes: 1 << 30, GpuPercent: 80, GpuMemoryBytes: 20 << 30}}}
		}
	}
	b := inspectcmd.NewTopDashboard(a)
	b.ApplySnapshot(inspectcmd.TopSnapshot{Nodes: clitest.ExampleNodes().Nodes, Jobs: jobs.Jobs})
	b.ShowRanks = true
	out.WriteString(b.Render(0, 0))
	clitest.CheckGolden(t, "services.golden", out.String())
}
