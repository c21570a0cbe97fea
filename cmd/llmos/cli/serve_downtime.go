package cli

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/term"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file predicts whether a service update causes downtime, and prompts the user to confirm such
// an update. The prompt applies to a service with one replica. For any other service, the server
// accepts the update with a warning.

// serviceQuerier is the read-only subset of the cluster API that service updates use.
type serviceQuerier interface {
	GetJob(context.Context, *pb.GetJobRequest, ...grpc.CallOption) (*pb.JobView, error)
	PlanJob(context.Context, *pb.PlanJobRequest, ...grpc.CallOption) (*pb.PlanJobResponse, error)
}

// updateDowntime describes an update in which the only replica must stop before the new replica can
// be placed.
type updateDowntime struct {
	Service  string        // job ID
	Revision uint64        // revision of the replica
	Duration time.Duration // the replica's time from placement to ready; 0 if unknown
	// Blocked is the reason why the new replica would not start even after the old replica has
	// stopped. It is nil if stopping the old replica helps.
	Blocked *pb.Explanation
}

// A downtime estimate is shown only within these bounds. A shorter time is not worth mentioning. A
// longer time probably means that the replica became ready again after an outage, so it does not
// measure startup.
const (
	minDowntimeEstimate = time.Second
	maxDowntimeEstimate = time.Hour
)

// predictUpdateDowntime returns the downtime that deploying spec would cause. It returns nil if the
// service does not exist, has other replicas, keeps its replica, or has capacity for a second
// replica. An invalid spec is not an error here, because the submission reports it.
func predictUpdateDowntime(ctx context.Context, c serviceQuerier, spec *pb.JobSpec, timeout time.Duration) (*updateDowntime, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: spec.GetName()}, client.DiscardNotices())
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND || spec.GetName() == "" {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	job := view.GetJob()
	if job.GetSpec().GetService() == nil || client.Finished(job.State) || jobQueueName(job) != cmp.Or(spec.GetQueue(), defaultQueueName) || job.GetServing().GetReplicas() != 1 {
		return nil, nil
	}
	var only *pb.ReplicaView
	for _, r := range view.Replicas {
		if r.State == pb.JobState_JOB_STATE_PENDING || r.GetStatus().GetRetireMs() > 0 {
			continue
		}
		if only != nil { // a second replica is already placed
			return nil, nil
		}
		only = r
	}
	if !only.GetStatus().GetReady() || only.Status.Revision == job.Serving.Revision && !requiresNewReplicas(job.Spec, spec) {
		return nil, nil
	}
	if only.Status.Revision == job.Serving.PreviousRevision && !requiresNewReplicas(job.Serving.Previous, spec) {
		return nil, nil // a rollback keeps the replica
	}
	plan, err := c.PlanJob(ctx, &pb.PlanJobRequest{Spec: proto.CloneOf(spec)})
	if err != nil || plan.GetStartsNow() || plan.GetUsesNewHosts() {
		return nil, nil
	}
	gap := &updateDowntime{Service: job.Id, Revision: only.Status.Revision, Blocked: plan.GetBlockedAfterStop()}
	if replica, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: only.JobId}); err == nil && replica.GetAttempt().GetPlacedMs() > 0 {
		gap.Duration = time.Duration(only.Status.ReadyMs-replica.Attempt.PlacedMs) * time.Millisecond
	}
	return gap, nil
}

// stopOldReplicas stops the replicas that are older than the submitted revision.
func stopOldReplicas(ctx context.Context, s *session, resp *pb.SubmitJobResponse) error {
	view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: resp.JobId})
	if err != nil {
		return err
	}
	for _, r := range view.Replicas {
		if r.GetStatus().GetRevision() >= resp.Revision || r.GetStatus().GetRetireMs() > 0 {
			continue
		}
		_, err := s.StopJob(ctx, &pb.StopJobRequest{JobId: r.JobId, Reason: "stopped to free capacity for the new revision"})
		if err != nil {
			return err
		}
	}
	return nil
}

// requiresNewReplicas reports whether an update replaces the replicas, as far as the client can
// determine.
func requiresNewReplicas(was, next *pb.JobSpec) bool {
	return !proto.Equal(replicaTemplate(was), replicaTemplate(next))
}

// replicaTemplate returns a copy of spec without the fields that can change without replacing
// replicas.
func replicaTemplate(spec *pb.JobSpec) *pb.JobSpec {
	spec = proto.CloneOf(spec)
	jobspec.ApplyDefaults(spec)
	v := spec.Service
	v.ReplicasMin, v.ReplicasMax, v.Models, v.Rollout, v.Scale, v.Traffic, v.DrainMs = 0, 0, nil, nil, nil, nil, 0
	for _, r := range spec.Roles {
		for _, in := range r.Inputs { // ignore artifact versions, which the server resolves
			in.Artifact = &pb.ArtifactRef{Name: in.GetArtifact().GetName(), Tag: in.GetArtifact().GetTag()}
		}
	}
	return spec
}

func (d *updateDowntime) warningText() string {
	text := fmt.Sprintf("the cluster has no capacity for a second replica of %s, so the only replica must stop first, and the service will be unavailable until the new replica is ready", d.Service)
	if d.Duration >= minDowntimeEstimate && d.Duration <= maxDowntimeEstimate {
		text += fmt.Sprintf(" (about %s)", d.Duration.Round(time.Second))
	}
	return text
}

func (d *updateDowntime) blockedText() string {
	return fmt.Sprintf("the new replica of %s cannot start, even if the current replica stops first: %s", d.Service, d.Blocked.GetReason())
}

// confirmWithUser prompts the user to accept the downtime. Without a terminal it returns an error
// that suggests --stop-first. If the downtime would not help, it returns the cause as an error.
func (d *updateDowntime) confirmWithUser(in io.Reader, out io.Writer, terminal bool) error {
	if d.Blocked != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", d.blockedText()).Hint("no changes were made; %s", cmp.Or(d.Blocked.Remedy, "request fewer resources"))
	}
	if f, is := in.(*os.File); !terminal || is && !term.IsTerminal(int(f.Fd())) {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", d.warningText()).Hint("no changes were made; to accept the downtime, add --stop-first")
	}
	fmt.Fprintf(out, "%s.\nContinue? [y/N] ", d.warningText())
	line, _ := bufio.NewReader(in).ReadString('\n')
	switch strings.ToLower(strings.TrimSpace(line)) {
	case "y", "yes":
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the update was cancelled; %s stays at revision %d", d.Service, d.Revision).Hint("to update without downtime, free enough capacity for a second replica")
}
