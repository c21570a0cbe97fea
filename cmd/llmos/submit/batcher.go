package submit

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Limits of one request. The limits are below the server's, so that a large submission does not
// delay other writes.
const (
	maxJobsPerRequest = 128
	maxRequestBytes   = 1 << 20
)

// JobSubmitter is the subset of the cluster API that submits jobs.
type JobSubmitter interface {
	SubmitJob(context.Context, *pb.SubmitJobRequest, ...grpc.CallOption) (*pb.SubmitJobResponse, error)
	SubmitJobs(context.Context, *pb.SubmitJobsRequest, ...grpc.CallOption) (*pb.SubmitJobsResponse, error)
}

// Batcher submits the jobs of one command line in order, in as few requests as dependencies allow.
type Batcher struct {
	Specs        []*pb.JobSpec
	Dependencies [][]int // per spec, the index in Specs of each `after` job, or -1
	RequestID    string  // base of each job's request ID
	InTask       bool    // the CLI uses the credentials of a task
	Digests      RequestDigests
}

// SubmitNextBatch submits the next batch of jobs and returns one answer per job. ids holds the IDs
// of the jobs submitted so far. On error, failedIndex is the index in Specs of the job that caused
// the error. If answers is empty, the server confirmed no job of the batch.
func (b *Batcher) SubmitNextBatch(ctx context.Context, s JobSubmitter, ids []string) (answers []*pb.SubmittedJob, failedIndex int, err error) {
	first := len(ids)
	n := b.nextBatchSize(first)
	for i := first; i < first+n && len(b.Specs) > 1; i++ {
		for k, need := range b.Dependencies[i] {
			if need >= 0 { // use the ID, because another job may have the same name
				b.Specs[i].After[k].Job = ids[need]
			}
		}
	}
	if n > 1 {
		req := &pb.SubmitJobsRequest{}
		for i := range n {
			req.Jobs = append(req.Jobs, b.requestFor(first+i))
		}
		resp, err := s.SubmitJobs(ctx, req)
		return unpackBatchResponse(resp, first, err)
	}
	resp, err := s.SubmitJob(ctx, b.requestFor(first))
	if err != nil {
		return nil, first, err
	}
	return []*pb.SubmittedJob{{Job: resp}}, 0, nil
}

func unpackBatchResponse(resp *pb.SubmitJobsResponse, first int, err error) (answers []*pb.SubmittedJob, failedIndex int, _ error) {
	if err != nil {
		return nil, first + extractFailedJobIndex(err), err
	}
	if i := slices.IndexFunc(resp.Jobs, func(one *pb.SubmittedJob) bool { return one.Refused != nil }); i >= 0 {
		return resp.Jobs, first + i, fault.Of(resp.Jobs[i].Refused)
	}
	return resp.Jobs, 0, nil
}

// extractFailedJobIndex returns the job index from an error field such as "jobs[3].roles[0]", and
// removes the prefix from the field.
func extractFailedJobIndex(err error) (index int) {
	f := fault.From(err).Fault
	at, field, _ := strings.Cut(f.Field, ".")
	if n, _ := fmt.Sscanf(at, "jobs[%d]", &index); n == 1 {
		f.Field = field
	}
	return index
}

// nextBatchSize returns the number of jobs, starting at first, that fit into one request. No job in
// a request may depend on another job in that request.
func (b *Batcher) nextBatchSize(first int) int {
	n, bytes := 0, 0
	for i := first; i < len(b.Specs) && n < maxJobsPerRequest; i++ {
		bytes += proto.Size(b.Specs[i])
		if n > 0 && (bytes > maxRequestBytes || slices.ContainsFunc(b.Dependencies[i], func(need int) bool { return need >= first })) {
			break
		}
		n++
	}
	return max(n, 1)
}

func (b *Batcher) requestFor(i int) *pb.SubmitJobRequest {
	return &pb.SubmitJobRequest{RequestId: JobRequestID(b.RequestID, i, b.InTask), Spec: b.Specs[i], RequestDigests: b.Digests[b.Specs[i]]}
}

// JobRequestID returns the request ID of job i of a command line. The servers store these IDs, so
// their form must not change.
func JobRequestID(base string, i int, inTask bool) string {
	if i == 0 && !inTask {
		return base
	}
	return fmt.Sprintf("%s.%d", base, i)
}
