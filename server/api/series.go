package api

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/jobreport"
)

const (
	maxSeriesTasks          = 64        // tasks read per request, latest attempts first
	maxConcurrentSeriesLogs = 16        // logs that one request reads concurrently
	maxSeriesLogBytes       = 256 << 20 // total log bytes read per request
	maxSeriesRequests       = 32        // concurrent requests per server
	maxReportTasks          = 1024      // two per attempt: frameworks report from the first or last rank
)

// GetSeries reads a job's metric series from the task logs or their replicas. Tasks with unreadable
// logs are skipped. That is an error only if no series was found at all. For a service,
// GetSeries returns the traffic series that the request names.
func (s *clusterService) GetSeries(ctx context.Context, req *pb.GetSeriesRequest) (*pb.GetSeriesResponse, error) {
	defer s.activeSeriesReads.Add(-1)
	if s.activeSeriesReads.Add(1) > maxSeriesRequests {
		return nil, s.tooManySeriesRequestsError()
	}
	curves, err := jobreport.NewSeriesCollector(req)
	if err != nil {
		return nil, err
	}
	if resp, err := s.serviceSeries(ctx, req); resp != nil || err != nil {
		return resp, err
	}
	rank := jobreport.RequestedRankOr(req, allRanks)
	b, job, err := s.waitForLogJob(ctx, &pb.ReadLogsRequest{JobId: req.GetJobId(), Rank: rank, Epoch: uint64(req.GetEpoch())})
	if err != nil {
		return nil, err
	}
	r := &jobLogReader{b: b, job: job.Id, rank: rank, queue: job.GetSpec().GetQueue()}
	epochs := jobEpochs(b.LocalState(), job.Id)
	if req.GetEpoch() > 0 {
		epochs = []uint64{requestedEpoch(b.LocalState(), job, uint64(req.GetEpoch()))}
	}
	var tasks []*taskLogReader
	for _, epoch := range slices.Backward(epochs) {
		if len(tasks) >= maxSeriesTasks {
			break
		}
		tasks = append(tasks, r.taskReaders(epoch)...)
	}
	r.readProgressLogs(ctx, tasks[:min(len(tasks), maxSeriesTasks)], curves)
	if req.GetEpoch() == 0 {
		curves.AddEvaluations(job, max(rank, 0))
	}
	resp := curves.Response()
	if err := ctx.Err(); err != nil {
		return nil, fault.From(err)
	}
	if len(resp.Series) == 0 {
		return resp, r.incompleteLogError()
	}
	return resp, nil
}

func (s *clusterService) tooManySeriesRequestsError() error {
	return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "server %s is already handling the maximum of %d concurrent requests for training metrics", s.b.ServerID(), maxSeriesRequests).Hint("try again in a moment")
}

// GetReport returns a job's goodput report, computed from the progress lines in the task logs. Time
// that no readable log covers is reported as unknown.
func (s *clusterService) GetReport(ctx context.Context, req *pb.GetReportRequest) (*pb.JobReport, error) {
	defer s.activeSeriesReads.Add(-1)
	if s.activeSeriesReads.Add(1) > maxSeriesRequests {
		return nil, s.tooManySeriesRequestsError()
	}
	b, job, err := s.waitForLogJob(ctx, &pb.ReadLogsRequest{JobId: req.GetJobId(), Rank: allRanks})
	if err != nil {
		return nil, err
	}
	r := &jobLogReader{b: b, job: job.Id, rank: allRanks, queue: job.GetSpec().GetQueue()}
	var tasks []*taskLogReader
	for _, epoch := range slices.Backward(jobEpochs(b.LocalState(), job.Id)) {
		if len(tasks) >= maxReportTasks {
			break
		}
		if all := r.taskReaders(epoch); len(all) > 1 {
			tasks = append(tasks, all[0], all[len(all)-1])
		} else {
			tasks = append(tasks, all...)
		}
	}
	reported := jobreport.NewProgressCollector()
	r.readProgressLogs(ctx, tasks, reported)
	if err := ctx.Err(); err != nil {
		return nil, fault.From(err)
	}
	st := b.LocalState()
	return jobreport.BuildGoodputReport(st, job, reported, s.nowMS(st)), nil
}

// progressLogConsumer receives task logs. Task returns the function that consumes one task's output
// log, or the task's resource usage log if used is set. A nil function skips that log.
type progressLogConsumer interface {
	Task(epoch uint64, rank int32, used bool) func(*pb.LogChunk)
}

// readProgressLogs passes each task's progress lines and resource usage log to curves.
func (r *jobLogReader) readProgressLogs(ctx context.Context, tasks []*taskLogReader, curves progressLogConsumer) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	armed := make(chan struct{})
	close(armed)
	var left atomic.Int64
	left.Store(maxSeriesLogBytes)
	read := func(t *taskLogReader, used bool) string {
		take := curves.Task(t.task.Epoch, t.task.Rank, used)
		if take == nil {
			return ""
		}
		t.progressOnly = true
		t.emit = func(c *pb.LogChunk) error {
			if left.Add(-int64(len(c.Data))) < 0 {
				cancel()
				return ctx.Err()
			}
			take(c)
			return nil
		}
		return t.readExisting(ctx, armed)
	}
	for part := range slices.Chunk(tasks, maxConcurrentSeriesLogs/2) {
		var wg sync.WaitGroup
		for _, t := range part {
			used := &taskLogReader{r: r, task: proto.CloneOf(t.task)}
			used.task.Id += taskconventions.UsageLogSuffix
			wg.Go(func() { _ = read(used, true) }) // short tasks have no usage log
			wg.Go(func() {
				if why := read(t, false); why != "" {
					r.recordGap(t.task, why)
				}
			})
		}
		wg.Wait()
	}
}
