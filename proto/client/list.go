package client

import (
	"context"
	"iter"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// ListJobsFunc fetches one page of jobs. It is usually the ListJobs method of a client.
type ListJobsFunc func(context.Context, *pb.ListJobsRequest, ...grpc.CallOption) (*pb.ListJobsResponse, error)

// JobPages iterates over the pages of the jobs that match req. An error ends the iteration. req is
// not modified, and req.Limit is the size of a page. With req.Newest, the newest page comes first.
// The jobs within a page are always in submission order.
func JobPages(ctx context.Context, list ListJobsFunc, req *pb.ListJobsRequest) iter.Seq2[*pb.ListJobsResponse, error] {
	return func(yield func(*pb.ListJobsResponse, error) bool) {
		next := &pb.ListJobsRequest{}
		proto.Merge(next, req)
		for {
			page, err := list(ctx, next)
			if err != nil {
				yield(nil, err)
				return
			}
			more := page.More
			if more && !advanceCursor(next, page.Jobs) {
				yield(nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the server reported more jobs, but did not return the next page"))
				return
			}
			if !yield(page, nil) || !more {
				return
			}
		}
	}
}

// advanceCursor moves the cursor of req past page, and reports whether the cursor changed.
func advanceCursor(req *pb.ListJobsRequest, page []*pb.JobView) bool {
	if len(page) == 0 {
		return false
	}
	cursor, last := &req.After, page[len(page)-1]
	if req.Newest {
		cursor, last = &req.Before, page[0]
	}
	previous := *cursor
	*cursor = last.GetJob().GetId()
	return *cursor != previous
}

// AllJobs returns the jobs of all pages of JobPages, in submission order.
func AllJobs(ctx context.Context, list ListJobsFunc, req *pb.ListJobsRequest) ([]*pb.JobView, error) {
	var pages [][]*pb.JobView
	for page, err := range JobPages(ctx, list, req) {
		if err != nil {
			return nil, err
		}
		pages = append(pages, page.Jobs)
	}
	if req.GetNewest() {
		slices.Reverse(pages)
	}
	return slices.Concat(pages...), nil
}

// FirstJob returns the oldest job of JobPages that satisfies match, or the newest such job if
// req.Newest is set. It returns nil if there is no such job.
func FirstJob(ctx context.Context, list ListJobsFunc, req *pb.ListJobsRequest, match func(*pb.Job) bool) (*pb.Job, error) {
	for page, err := range JobPages(ctx, list, req) {
		if err != nil {
			return nil, err
		}
		if req.GetNewest() {
			slices.Reverse(page.Jobs)
		}
		for _, v := range page.Jobs {
			if match(v.GetJob()) {
				return v.GetJob(), nil
			}
		}
	}
	return nil, nil
}
