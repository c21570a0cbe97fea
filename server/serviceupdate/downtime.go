// Package serviceupdate selects the revision for a rollback, and handles updates on a cluster without
// spare capacity. The package uses only the public API, so every step has the caller's rights. The
// server's handlers run the steps in process. The CLI runs the same steps over gRPC, which lets the
// CLI prompt the user.
package serviceupdate

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// AllowFewerField is the field of the conflict for an update that would lose ready replicas.
const AllowFewerField = "allow_fewer_replicas"

// Querier is the read-only subset of the cluster API that service updates use.
type Querier interface {
	GetJob(context.Context, *pb.GetJobRequest, ...grpc.CallOption) (*pb.JobView, error)
	PlanJob(context.Context, *pb.PlanJobRequest, ...grpc.CallOption) (*pb.PlanJobResponse, error)
}

// Downtime describes an update in which the only replica must stop before the new replica can
// be placed.
type Downtime struct {
	Service  string        // job ID
	Revision uint64        // revision of the replica
	Duration time.Duration // the replica's time from placement to ready; 0 if unknown
	// Blocked is the reason why the new replica would not start even after the old replica has
	// stopped. It is nil if stopping the old replica helps.
	Blocked *pb.Explanation
	// Volume is set if both revisions mount that volume. The servers then stop the old replica by themselves,
	// so the user does not have to accept the downtime.
	Volume string
}

// A downtime estimate is shown only within these bounds. A shorter time is not worth mentioning. A
// longer time probably means that the replica became ready again after an outage, so it does not
// measure startup.
const (
	minDowntimeEstimate = time.Second
	maxDowntimeEstimate = time.Hour
)

// PredictDowntime returns the downtime that deploying spec would cause. It returns nil if the
// service does not exist, has other replicas, keeps its replica, or has capacity for a second
// replica. An invalid spec is not an error here, because the submission reports it.
// service is the ID or the name of the service.
func PredictDowntime(ctx context.Context, c Querier, service string, spec *pb.JobSpec) (*Downtime, error) {
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: service}, client.DiscardNotices())
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND || service == "" {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	job := view.GetJob()
	if job.GetSpec().GetService() == nil || client.Finished(job.State) || state.JobQueue(job.Spec) != cmp.Or(spec.GetQueue(), state.DefaultQueue) || job.GetServing().GetReplicas() != 1 {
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
	gap := &Downtime{Service: job.Id, Revision: only.Status.Revision, Volume: SharedVolume(job.Spec, spec)}
	fitsNow := plan.GetStartsNow() || plan.GetUsesNewHosts()
	if err != nil || fitsNow && gap.Volume == "" {
		return nil, nil
	}
	if !fitsNow {
		gap.Blocked = plan.GetBlockedAfterStop()
	}
	if replica, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: only.JobId}); err == nil && replica.GetAttempt().GetPlacedMs() > 0 {
		gap.Duration = time.Duration(only.Status.ReadyMs-replica.Attempt.PlacedMs) * time.Millisecond
	}
	return gap, nil
}

// SharedVolume returns the name of a volume that both specs mount, or "".
func SharedVolume(was, next *pb.JobSpec) string {
	for _, m := range state.VolumeMounts(next) {
		if slices.ContainsFunc(state.VolumeMounts(was), func(old *pb.VolumeMount) bool { return old.Name == m.Name }) {
			return m.Name
		}
	}
	return ""
}

// NeedsConsent reports whether the update can proceed only if the user accepts the downtime. d may be nil.
func (d *Downtime) NeedsConsent() bool { return d != nil && (d.Volume == "" || d.Blocked != nil) }

// Cluster is a Querier that can also stop replicas.
type Cluster interface {
	Querier
	StopJob(context.Context, *pb.StopJobRequest, ...grpc.CallOption) (*pb.StopJobResponse, error)
}

// AcceptDowntime stops the older replicas if the submitted revision needs their capacity. It then
// removes the warning about the downtime from resp.
func AcceptDowntime(ctx context.Context, c Cluster, resp *pb.SubmitJobResponse) error {
	if !resp.RequiresDowntime {
		return nil
	}
	resp.Warnings = slices.DeleteFunc(resp.Warnings, func(w string) bool { return strings.Contains(w, "--stop-first") })
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: resp.JobId})
	if err != nil {
		return err
	}
	for _, r := range view.Replicas {
		if r.GetStatus().GetRevision() >= resp.Revision || r.GetStatus().GetRetireMs() > 0 {
			continue
		}
		_, err := c.StopJob(ctx, &pb.StopJobRequest{JobId: r.JobId, Reason: "stopped to free capacity for the new revision"})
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

// ReplacesReplicas is like requiresNewReplicas, and also compares the versions of the inputs.
func ReplacesReplicas(st *state.State, was, next *pb.JobSpec) bool {
	sameVersion := func(a, b *pb.InputSpec) bool {
		return st.FindArtifactVersion(a.Artifact).GetVersion() == st.FindArtifactVersion(b.Artifact).GetVersion()
	}
	sameInputs := func(a, b *pb.RoleSpec) bool { return slices.EqualFunc(a.Inputs, b.Inputs, sameVersion) }
	return requiresNewReplicas(was, next) || !slices.EqualFunc(was.Roles, next.Roles, sameInputs)
}

// replicaTemplate returns a copy of spec without the fields that can change without replacing
// replicas.
func replicaTemplate(spec *pb.JobSpec) *pb.JobSpec {
	spec = proto.CloneOf(spec)
	jobspec.ApplyDefaults(spec)
	v := spec.Service
	v.ReplicasMin, v.ReplicasMax, v.Models, v.Rollout, v.Scale, v.Traffic, v.DrainMs = 0, 0, nil, nil, nil, nil, 0
	if w := v.Weights; w != nil {
		w.Follow, w.Job, w.Artifact = "", "", nil
	}
	for _, r := range spec.Roles {
		r.Umask = "" // a new umask alone is no change
		for _, m := range r.Volumes {
			m.Id = ""
		}
		for _, in := range r.Inputs { // ignore the versions and the default layout, which the server resolves
			in.Artifact = &pb.ArtifactRef{Name: in.GetArtifact().GetName(), Tag: in.GetArtifact().GetTag()}
			in.Layout = max(in.Layout, pb.InputLayout_INPUT_LAYOUT_MERGED)
		}
	}
	return spec
}

// Warning describes the downtime in one sentence.
func (d *Downtime) Warning() string {
	text := fmt.Sprintf("the cluster has no capacity for a second replica of %s, so the only replica must stop first, and the service will be unavailable until the new replica is ready", d.Service)
	if d.Volume != "" {
		text = fmt.Sprintf("volume %s has one writer, so %s will be unavailable until its new replica is ready", d.Volume, d.Service)
	}
	if d.Duration >= minDowntimeEstimate && d.Duration <= maxDowntimeEstimate {
		text += fmt.Sprintf(" (about %s)", d.Duration.Round(time.Second))
	}
	return text
}

// BlockedError returns the error for an update that downtime would not help, or nil.
func (d *Downtime) BlockedError() error {
	if d.Blocked == nil {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the new replica of %s cannot start, even if the current replica stops first: %s", d.Service, d.Blocked.Reason).
		Hint("no changes were made; %s", cmp.Or(d.Blocked.Remedy, "request fewer resources"))
}
