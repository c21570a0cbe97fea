package api

import (
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobspec"
	"llmos/server/schedulerinput"
	"llmos/server/securitycheck"
)

const (
	defaultForecastHorizon = time.Hour
	maxForecastHorizon     = 7 * 24 * time.Hour
	maxDrainDeadline       = 366 * 24 * time.Hour
)

// GetSchedulerConfig returns the scheduler settings as they were set. A zero field means the
// default.
func (s *clusterService) GetSchedulerConfig(ctx context.Context, _ *pb.GetSchedulerConfigRequest) (*pb.SchedulerConfig, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	return st.SchedulerConfig(), nil
}

// SetSchedulerConfig replaces the scheduler settings. If the config has a nonzero ModifyIndex, the
// call fails when the settings have changed since that index.
func (s *clusterService) SetSchedulerConfig(ctx context.Context, req *pb.SetSchedulerConfigRequest) (*pb.SetSchedulerConfigResponse, error) {
	if err := jobspec.ValidateSchedulerConfig(req.GetConfig()); err != nil {
		return nil, err
	}
	config := proto.CloneOf(req.GetConfig())
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	if config.ModifyIndex != 0 && config.ModifyIndex != st.SchedulerConfig().ModifyIndex {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the scheduler configuration was changed by another request").Hint("to see the current configuration, run: llmos config get")
	}
	config.ModifyIndex = 0
	cmd := &pb.SetSchedulerConfig{Config: config, User: callerUserID(ctx)}
	cmd.ChangesMultiTeam = state.ChangesMultiTeam(st.SchedulerConfig(), config)
	if cmd.ChangesMultiTeam {
		if err := authorizeMultiTeamChange(ctx); err != nil {
			return nil, err
		}
	}
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_SetSchedulerConfig{SetSchedulerConfig: cmd}})
	if err != nil {
		return nil, err
	}
	s.log.Info("scheduling policy changed", "user", callerUserID(ctx))
	resp := &pb.SetSchedulerConfigResponse{Index: res.Index}
	switch now := s.b.LocalState(); {
	case !now.IsMultiTeam():
	case !st.IsMultiTeam():
		resp.Warnings = securitycheck.MultiTeamWarnings(now, now)
	case !config.MultiTeam:
		resp.Warnings = []string{state.MultiTeamSetting + " stays on, because the cluster has several teams; " + multiTeamOptOut}
	}
	return resp, nil
}

const multiTeamOptOut = "if the teams trust each other, run: llmos config set " + state.MultiTeamSetting + "=off"

// secondTeamWarnings returns the consequences of a change that has added the second team to before.
func secondTeamWarnings(before *state.State, after state.QueueReader) []string {
	if before.IsMultiTeam() || !after.IsMultiTeam() {
		return nil
	}
	notice := "the cluster has a second team, so llmos isolates the top-level queues and limits their priority; " + multiTeamOptOut
	return append([]string{notice}, securitycheck.MultiTeamWarnings(before, after)...)
}

// authorizeMultiTeamChange returns an error unless the caller is an administrator. The error names
// the setting, because a request that omits the field also changes the setting.
func authorizeMultiTeamChange(ctx context.Context) error {
	err := auth.FromContext(ctx).RequirePermission(access.Administer, access.RootQueue, "")
	if err == nil {
		return nil
	}
	denied := fault.From(err).Fault
	return fault.New(denied.Kind, "the request would change the setting %s, and %s", state.MultiTeamSetting, denied.Message).
		Hint("keep the current value of the setting, or %s", denied.Hint)
}

// DrainNode stops new tasks from being placed on a node, given by ID or name. With req.Undo set, it
// ends the drain.
func (s *clusterService) DrainNode(ctx context.Context, req *pb.DrainNodeRequest) (*pb.DrainNodeResponse, error) {
	if err := checkFieldLength("reason", req.GetReason(), limits.TextBytes); err != nil {
		return nil, err
	}
	if req.GetStopAfterMs() > maxDrainDeadline.Milliseconds() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "drain timeout %s is out of range", jobspec.FormatDuration(req.GetStopAfterMs())).
			Hint("omit the timeout to let the tasks run to completion").At("stop_after_ms", 0)
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	node, err := findNode(st, req.GetNodeId())
	if err != nil {
		return nil, err
	}
	cmd := &pb.DrainNode{NodeId: node.Id, Maintenance: req.GetMaintenance()}
	if !req.GetUndo() {
		now := s.nowMS(st)
		cmd.Drain = &pb.Drain{SinceMs: now, Reason: req.GetReason(), User: callerUserID(ctx)}
		if req.GetStopAfterMs() != 0 {
			cmd.Drain.StopAtMs = now + max(0, req.GetStopAfterMs())
		}
	}
	warnings := s.drainWarnings(ctx, cmd)
	if len(warnings) > 0 && req.GetProtectServices() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", strings.Join(warnings, "; ")).
			Hint("no changes were made; free more capacity, or omit protect_services").At("protect_services", 0)
	}
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_DrainNode{DrainNode: cmd}})
	if err != nil {
		return nil, err
	}
	s.log.Info("node drained", "node", node.Id, "name", node.Name, "undone", req.GetUndo(), "user", callerUserID(ctx))
	resp := &pb.DrainNodeResponse{Index: res.Index, Warnings: warnings}
	if !req.GetUndo() {
		content := state.NewContentIndex(st)
		resp.ToCopy = redactContentNames(ctx, content.ContentToCopy(node.Id))
		resp.RemovalLoss = removalLoss(ctx, content, node, s.b.Servers())
	} else if after, err := s.b.ConsistentState(ctx); err == nil && after.Node(node.Id).GetDrain().GetForHook() {
		resp.HookFailure = after.Node(node.Id).HookFailure
	}
	return resp, nil
}

// drainWarnings describes the effect of a drain on services. A failed forecast is only a warning,
// because a drain can be urgent.
func (s *clusterService) drainWarnings(ctx context.Context, cmd *pb.DrainNode) []string {
	movesReplicas := cmd.Drain != nil && (cmd.Drain.StopAtMs > 0 || cmd.Maintenance != "")
	if !movesReplicas {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, updateCheckTimeout)
	defer cancel()
	warnings, err := s.b.ForecastDrain(ctx, cmd)
	if err != nil {
		return []string{"the effect of the drain on services is unknown: " + fault.From(err).Fault.Message}
	}
	return warnings
}

// PlanJob predicts the outcome of submitting the job now, without changing anything. For a service,
// it plans one replica.
func (s *clusterService) PlanJob(ctx context.Context, req *pb.PlanJobRequest) (*pb.PlanJobResponse, error) {
	if err := confineTaskSubmissions(ctx, s.b, &pb.SubmitJobRequest{Spec: req.GetSpec()}); err != nil {
		return nil, err
	}
	if err := normalizeAndValidateSpec(req.GetSpec()); err != nil {
		return nil, err
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	req.Spec.Queue = auth.QueueOrOnlyQueue(ctx, req.Spec.Queue)
	if err := s.completeSpec(ctx, st, req.Spec, false); err != nil {
		return nil, err
	}
	if err := checkJobReferences(ctx, st, req.Spec, nil); err != nil {
		return nil, err
	}
	if err := checkDryRunReferences(ctx, s.nowMS(st), st, req.Spec); err != nil {
		return nil, err
	}
	if err := admitSpec(ctx, st, s.nowMS(st), admission.DryRun, req.Spec, false); err != nil {
		return nil, err
	}
	if req.RejectImpossible {
		if err := schedulerinput.ValidateJob(st, req.Spec); err != nil {
			return nil, err
		}
	}
	completeRoles(req.Spec)
	spec := replicaAsBatchSpec(req.GetSpec())
	plan, err := s.b.DryRunJob(ctx, spec, callerUserID(ctx), updatedServiceID(st, req.Spec))
	if err == nil && !plan.GetStartsNow() && plan.GetExplanation() != nil {
		if plan.Explanation, err = s.b.ExplainDryRunWithPools(ctx, spec, callerUserID(ctx), plan.Explanation); err != nil {
			return nil, err
		}
		s.suggestChangesToStartNow(ctx, spec, callerUserID(ctx), addDeadlineWarning(s.nowMS(st), spec, plan.Explanation))
	}
	if err == nil && spec.Cron != nil {
		plan.NextCopyMs = s.nextCronRunMS(&pb.Job{Spec: spec, SubmittedMs: s.b.Now().UnixMilli()})
	}
	return plan, err
}

// updatedServiceID returns the ID of the service that deploying spec would update, or "".
func updatedServiceID(st *state.State, spec *pb.JobSpec) string {
	if job := st.UnfinishedJobByName(state.JobQueue(spec), spec.GetName()); spec.GetService() != nil && state.IsService(job) {
		return job.Id
	}
	return ""
}

// GetForecast returns the forecast of a job's demand.
func (s *clusterService) GetForecast(ctx context.Context, req *pb.GetForecastRequest) (*pb.Forecast, error) {
	horizon := time.Duration(req.GetHorizonMs()) * time.Millisecond
	if req.GetHorizonMs() == 0 {
		horizon = defaultForecastHorizon
	}
	if req.GetHorizonMs() < 0 || req.GetHorizonMs() > maxForecastHorizon.Milliseconds() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a forecast horizon of %d ms is out of range", req.GetHorizonMs()).
			Hint("use a horizon of at most %s", jobspec.FormatDuration(maxForecastHorizon.Milliseconds())).At("horizon_ms", 0)
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	job, err := auth.FindAuthorizedJob(ctx, st, req.GetJobId(), access.ViewJobs)
	if err != nil {
		return nil, err
	}
	return s.b.ForecastDemand(ctx, job.Id, horizon.Milliseconds())
}
