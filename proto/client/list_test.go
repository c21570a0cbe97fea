package client

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// listSixJobs returns the jobs 1 to 6, one on each page.
func listSixJobs(_ context.Context, req *pb.ListJobsRequest, _ ...grpc.CallOption) (*pb.ListJobsResponse, error) {
	after, _ := strconv.Atoi(req.After)
	n, last := after+1, 6
	if req.Newest {
		before, _ := strconv.Atoi(req.Before)
		n, last = before-1, 1
	}
	job := &pb.Job{Id: strconv.Itoa(n)}
	return &pb.ListJobsResponse{Jobs: []*pb.JobView{{Job: job}}, More: n != last}, nil
}

func TestAllJobsJoinsPagesInSubmissionOrder(t *testing.T) {
	for _, newest := range []bool{false, true} {
		req := &pb.ListJobsRequest{Newest: newest, Before: "7"}
		jobs, err := AllJobs(t.Context(), listSixJobs, req)
		got := ""
		for _, v := range jobs {
			got += v.Job.Id
		}
		if err != nil || got != "123456" {
			t.Errorf("AllJobs(%v) = %s, %v; want 123456", req, got, err)
		}
	}
}

func TestAllJobsFailsIfServerIgnoresCursor(t *testing.T) {
	list := func(ctx context.Context, _ *pb.ListJobsRequest, _ ...grpc.CallOption) (*pb.ListJobsResponse, error) {
		return listSixJobs(ctx, &pb.ListJobsRequest{})
	}
	if _, err := AllJobs(t.Context(), list, nil); err == nil {
		t.Error("AllJobs() succeeded, want an error")
	}
}

// noBatches fails every StopJobs call with an error of one kind.
type noBatches struct {
	pb.ClusterServiceClient
	kind    pb.ErrorKind
	stopped []string
}

func (n *noBatches) StopJobs(context.Context, *pb.StopJobsRequest, ...grpc.CallOption) (*pb.StopJobsResponse, error) {
	return nil, fault.New(n.kind, "no batches")
}

func (n *noBatches) GetJob(_ context.Context, req *pb.GetJobRequest, _ ...grpc.CallOption) (*pb.JobView, error) {
	if req.JobId == "missing" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no such job")
	}
	return &pb.JobView{Job: &pb.Job{Id: req.JobId}}, nil
}

func (n *noBatches) StopJob(_ context.Context, req *pb.StopJobRequest, _ ...grpc.CallOption) (*pb.StopJobResponse, error) {
	n.stopped = append(n.stopped, req.JobId)
	return &pb.StopJobResponse{JobId: req.JobId}, nil
}

func TestStopEachAfterFailedBatch(t *testing.T) {
	jobs := []string{"a", "missing", "b"}
	for kind, want := range map[pb.ErrorKind][]string{
		pb.ErrorKind_ERROR_KIND_NOT_FOUND:   {"a", "b"},
		pb.ErrorKind_ERROR_KIND_UNAVAILABLE: nil,
	} {
		server := &noBatches{kind: kind}
		c := &Client{ClusterServiceClient: server}
		for i, result := range c.StopEach(t.Context(), jobs, "", time.Minute) {
			if (result.Err == nil) != slices.Contains(want, jobs[i]) {
				t.Errorf("after %v, job %s has the error %v, want only %q to succeed", kind, jobs[i], result.Err, want)
			}
		}
		if !slices.Equal(server.stopped, want) {
			t.Errorf("after %v, the stopped jobs are %q, want %q", kind, server.stopped, want)
		}
	}
}
