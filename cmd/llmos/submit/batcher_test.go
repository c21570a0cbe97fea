package submit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// fakeSubmitClient is a fake server that records the jobs in each request, in the form
// NAME<DEPENDENCY. It rejects jobs named "full" or "wrong".
type fakeSubmitClient struct {
	taken []string
	keys  map[string]bool
}

func (d *fakeSubmitClient) recordRequest(req *pb.SubmitJobRequest) string {
	if d.keys[req.RequestId] {
		panic("the key " + req.RequestId + " came twice")
	}
	d.keys[req.RequestId] = true
	word := req.Spec.Name
	for _, after := range req.Spec.After {
		word += "<" + after.Job
	}
	return word
}

func (d *fakeSubmitClient) SubmitJob(_ context.Context, req *pb.SubmitJobRequest, _ ...grpc.CallOption) (*pb.SubmitJobResponse, error) {
	d.taken = append(d.taken, d.recordRequest(req))
	return &pb.SubmitJobResponse{JobId: req.Spec.Name + "-1"}, nil
}

func (d *fakeSubmitClient) SubmitJobs(_ context.Context, req *pb.SubmitJobsRequest, _ ...grpc.CallOption) (*pb.SubmitJobsResponse, error) {
	resp := &pb.SubmitJobsResponse{}
	var words []string
	for i, one := range req.Jobs {
		if one.Spec.Name == "wrong" {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "there is no such queue").At(fmt.Sprintf("jobs[%d].queue", i), 0)
		}
		words = append(words, d.recordRequest(one))
		answer := &pb.SubmittedJob{Job: &pb.SubmitJobResponse{JobId: one.Spec.Name + "-1"}}
		if one.Spec.Name == "full" {
			answer = &pb.SubmittedJob{Refused: &pb.Fault{Message: "the queue is full"}}
		}
		resp.Jobs = append(resp.Jobs, answer)
	}
	d.taken = append(d.taken, strings.Join(words, " "))
	return resp, nil
}

// TestJobBatchesAreSplitAtDependencies checks that consecutive jobs share a request unless one of
// them depends on another. An error must identify the invalid job by its index.
func TestJobBatchesAreSplitAtDependencies(t *testing.T) {
	for _, c := range []struct {
		jobs string // NAME<INDEX depends on the job at INDEX
		want string
	}{
		{"a b c", "a b c"},
		{"a b<0 c<0 d<1 e", "a|b<a-1 c<a-1|d<b-1 e"},
		{"a full c", "a full c|1: the queue is full"},
		{"a b<0 wrong d", "a|2: queue: there is no such queue"},
		{"a", "a"},
	} {
		j := &Batcher{RequestID: "k"}
		for word := range strings.FieldsSeq(c.jobs) {
			name, need, waits := strings.Cut(word, "<")
			spec, needs := &pb.JobSpec{Name: name}, []int(nil)
			if waits {
				spec.After, needs = []*pb.Dependency{{Job: "called so"}}, []int{int(need[0] - '0')}
			}
			j.Specs, j.Dependencies = append(j.Specs, spec), append(j.Dependencies, needs)
		}
		d := &fakeSubmitClient{keys: map[string]bool{}}
		var ids []string
		for len(ids) < len(j.Specs) {
			answers, failedIndex, err := j.SubmitNextBatch(t.Context(), d, ids)
			for _, a := range answers {
				ids = append(ids, a.Job.GetJobId())
			}
			if err != nil {
				d.taken = append(d.taken, fmt.Sprintf("%d: %v", failedIndex, err))
				break
			}
		}
		if got := strings.Join(d.taken, "|"); got != c.want {
			t.Errorf("the jobs %s were sent in the batches %s, want %s", c.jobs, got, c.want)
		}
	}
}

// TestBatcherLimitsJobsAndBytesPerRequest checks that each request stays within the server's
// limits. A single oversized job is still sent, so that the server can reject it.
func TestBatcherLimitsJobsAndBytesPerRequest(t *testing.T) {
	large := &pb.JobSpec{Name: strings.Repeat("x", maxRequestBytes/2)}
	small := &pb.JobSpec{Name: "s"}
	for _, c := range []struct {
		specs []*pb.JobSpec
		want  int
	}{
		{slices.Repeat([]*pb.JobSpec{small}, maxJobsPerRequest+1), maxJobsPerRequest},
		{[]*pb.JobSpec{large, large, large}, 1},
		{[]*pb.JobSpec{{Name: strings.Repeat("x", 2*maxRequestBytes)}, small}, 1},
	} {
		j := &Batcher{Specs: c.specs, Dependencies: make([][]int, len(c.specs))}
		if got := j.nextBatchSize(0); got != c.want {
			t.Errorf("nextBatchSize() = %d, want %d", got, c.want)
		}
	}
}

// TestBatcherReturnsErrorOfFailedRequest checks the error and job index returned when a request
// fails with an unknown outcome. Idempotency keys make it safe to send the request again.
func TestBatcherReturnsErrorOfFailedRequest(t *testing.T) {
	j := &Batcher{Specs: []*pb.JobSpec{{Name: "a"}, {Name: "b"}}, Dependencies: make([][]int, 2), RequestID: "k"}
	_, failedIndex, err := j.SubmitNextBatch(t.Context(), failingSubmitClient{}, nil)
	if failedIndex != 0 || !errors.Is(err, errBroken) {
		t.Errorf("SubmitNextBatch() returned the failed index %d and %v, want 0 and %v", failedIndex, err, errBroken)
	}
}

var errBroken = errors.New("the connection broke")

type failingSubmitClient struct{}

func (failingSubmitClient) SubmitJobs(context.Context, *pb.SubmitJobsRequest, ...grpc.CallOption) (*pb.SubmitJobsResponse, error) {
	return nil, errBroken
}
func (failingSubmitClient) SubmitJob(context.Context, *pb.SubmitJobRequest, ...grpc.CallOption) (*pb.SubmitJobResponse, error) {
	return nil, errBroken
}
