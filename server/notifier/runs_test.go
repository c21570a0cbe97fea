package notifier

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestSummaryCacheRanksOnceAndIsBounded(t *testing.T) {
	var rankings atomic.Int32
	cache := newSummaryCache(func(id string) *pb.ListRunsResponse {
		rankings.Add(1)
		return &pb.ListRunsResponse{Metric: id, MetricNames: []string{id}}
	})
	var workers sync.WaitGroup
	for range 8 {
		workers.Go(func() { cache.summary(&pb.Notification{Job: &pb.NotifiedJob{Id: "tune"}}) })
	}
	workers.Wait()
	if got := rankings.Load(); got != 1 {
		t.Errorf("8 workers caused %d rankings, want 1", got)
	}
	for i := range 2 * maxCachedSummaries {
		id := fmt.Sprint("tune-", i)
		if got := cache.summary(&pb.Notification{Job: &pb.NotifiedJob{Id: id}}); got.Metric != id {
			t.Fatalf("summary(%s) is the summary of %s", id, got.Metric)
		}
	}
	if got := len(cache.entries); got != maxCachedSummaries {
		t.Errorf("the cache has %d entries, want %d", got, maxCachedSummaries)
	}
}
