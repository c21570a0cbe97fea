package api

import (
	"context"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// controllerQueries is the set of read-only queries that only the leader's controller can answer,
// because they depend on the last scheduler pass and on the agents' samples. The interceptor
// forwards a call to the leader before a handler uses these methods. Errors are of type
// *fault.Error. UNAVAILABLE means that the data is not available yet.
type controllerQueries interface {
	// ExplainPending returns the reason why a job is pending. It sets reason, remedy, details,
	// expected_start_ms and would_start; the caller sets the other fields. It returns nil if there
	// is no explanation yet, or if the job is neither pending nor a service. It must be fast,
	// because ListJobs calls it for many jobs.
	ExplainPending(jobID string) *pb.Explanation
	// ServiceView returns a service's traffic and scaling status, or nil if the job is not a
	// service. It must be fast.
	ServiceView(jobID string) *pb.ServiceView
	// ServiceSeries returns the recent latency and request rate of a service.
	ServiceSeries(jobID string) (*pb.GetSeriesResponse, error)
	// ExpectedEndMS returns the expected end time of a running job in Unix milliseconds, or
	// 0 if there is no prediction. It must be fast.
	ExpectedEndMS(jobID string) int64
	// DryRunJob predicts the outcome if user submitted spec now. It runs a scheduler pass on the
	// current snapshot with the job added, and proposes nothing. The spec must already be
	// validated, and its dependencies are ignored. If the job would not start immediately, the
	// explanation may omit job_id and state.
	//
	// serviceID is the ID of the running service that spec is a new replica of, or empty.
	DryRunJob(ctx context.Context, spec *pb.JobSpec, user, serviceID string) (*pb.PlanJobResponse, error)
	// ExplainDryRunWithPools corrects the explanation of a dry run for the hosts that node pools can add.
	ExplainDryRunWithPools(ctx context.Context, spec *pb.JobSpec, user string, x *pb.Explanation) (*pb.Explanation, error)
	// ForecastUpdate returns nil if a service keeps its number of ready replicas in an update to
	// spec. The replicas of keptRevision already have that spec.
	ForecastUpdate(ctx context.Context, serviceID string, spec *pb.JobSpec, keptRevision uint64) (*serving.Shortfall, error)
	// ForecastDrain returns a warning for each service whose replicas cannot move off a node.
	ForecastDrain(ctx context.Context, drain *pb.DrainNode) ([]string, error)
	// DryRunReservation predicts which running jobs would overlap a new reservation.
	DryRunReservation(ctx context.Context, r *pb.Reservation) (*pb.PlanReservationResponse, error)
	// QueueViews returns every queue with its allocated resources. Parents precede children, and
	// siblings are sorted by name. Totals include the queue's descendants.
	QueueViews(ctx context.Context) ([]*pb.QueueView, error)
	// RequestStepImage starts or continues the import of an image for a step of a running task.
	RequestStepImage(ctx context.Context, taskID, image string) (*pb.StepImageResponse, error)
	// ForecastDemand returns the fitted demand of a job and the prediction band for the next
	// horizonMS, which must be positive. For a job without samples, the forecast has no series.
	ForecastDemand(ctx context.Context, jobID string, horizonMS int64) (*pb.Forecast, error)
	// ContentHealth summarizes the stored content that lacks copies. The caller may modify the result.
	ContentHealth() *pb.ContentHealth
	// ActiveTransfers returns the node-to-node transfers in progress, ordered by node.
	ActiveTransfers(ctx context.Context) ([]*pb.TransferView, error)
}
