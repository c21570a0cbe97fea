package servecmd

import (
	"context"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

const (
	// scaleMetricTimeout is the time within which a gateway reads a new replica's metrics and reports them.
	scaleMetricTimeout      = 10 * time.Second
	scaleMetricPollInterval = 250 * time.Millisecond
)

// isScaleMetricMissing waits for the first metrics of a ready service, and reports whether they lack the
// metric on which the service scales. It returns false if a request fails.
func isScaleMetricMissing(ctx context.Context, s *clibase.Session, jobID string) bool {
	ctx, cancel := context.WithTimeout(ctx, scaleMetricTimeout)
	defer cancel()
	tick := time.NewTicker(scaleMetricPollInterval)
	defer tick.Stop()
	for {
		v, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: jobID})
		if state := v.GetService().GetScaleMetric(); err != nil || v.GetService().GetReady() == 0 || state != pb.ScaleMetricState_SCALE_METRIC_STATE_UNSPECIFIED {
			return state == pb.ScaleMetricState_SCALE_METRIC_STATE_MISSING
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return false
		}
	}
}
