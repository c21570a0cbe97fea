package api

import (
	"cmp"
	"context"
	"strings"

	"google.golang.org/grpc/metadata"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/auth"
	"llmos/server/jobspec"
	"llmos/transport"
)

// taskCallableMethods are the user methods that a task may call through its agent if the task's job
// has the submit permission. They cover submitting, watching and stopping jobs, and pushing and
// pulling data. The calls run with the permissions of the job's owner, but the owner's unrelated
// jobs are hidden.
var taskCallableMethods = map[string]bool{
	pb.ClusterService_SubmitJob_FullMethodName:       true,
	pb.ClusterService_SubmitJobs_FullMethodName:      true,
	pb.ClusterService_PlanJob_FullMethodName:         true,
	pb.ClusterService_GetJob_FullMethodName:          true,
	pb.ClusterService_ListJobs_FullMethodName:        true,
	pb.ClusterService_StopJob_FullMethodName:         true,
	pb.ClusterService_StopJobs_FullMethodName:        true,
	pb.ClusterService_ExplainJob_FullMethodName:      true,
	pb.ClusterService_ListRuns_FullMethodName:        true,
	pb.ClusterService_WatchJob_FullMethodName:        true,
	pb.ClusterService_ReadLogs_FullMethodName:        true,
	pb.ClusterService_GetStatus_FullMethodName:       true,
	pb.ClusterService_ListNodes_FullMethodName:       true,
	pb.ClusterService_ListQueues_FullMethodName:      true,
	pb.ClusterService_ListArtifacts_FullMethodName:   true,
	pb.ClusterService_PreparePush_FullMethodName:     true,
	pb.ClusterService_SendContent_FullMethodName:     true,
	pb.ClusterService_PublishArtifact_FullMethodName: true,
	pb.ClusterService_ReadContent_FullMethodName:     true,
	pb.ClusterService_ResolveInput_FullMethodName:    true, // only for environments; see resolveForTask
}

// managingMethods are the additional methods for a task whose job has the manage permission.
var managingMethods = map[string]bool{
	pb.ClusterService_UpdateJobs_FullMethodName: true,
	pb.ClusterService_SignalJob_FullMethodName:  true,
	pb.ClusterService_Exec_FullMethodName:       true,
	pb.ClusterService_Forward_FullMethodName:    true,
}

// everyTaskMethods are the methods that every task may call, so that llmos batch and llmos volume save work in
// any job. Without the submit permission, the task has rights only in its job's queue. Everybody who can run
// commands in the task is a member of that queue.
var everyTaskMethods = map[string]bool{
	pb.ClusterService_CreateAccessKey_FullMethodName: true,
	pb.ClusterService_RemoveAccessKey_FullMethodName: true,
	pb.ClusterService_SaveVolume_FullMethodName:      true, // only for the task's volumes; see findTaskVolume
}

// checkTaskCanCall returns an error if no task may call method. principalForTask checks the
// permissions of the calling task.
func checkTaskCanCall(method string) error {
	if taskCallableMethods[method] || managingMethods[method] || everyTaskMethods[method] {
		return nil
	}
	return taskMethodDeniedError(method)
}

func taskMethodDeniedError(method string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "a task is not allowed to call %s with its task credentials", method).Hint("to use your own credentials inside the task, run: llmos login")
}

// callingTaskID returns the ID of the task on whose behalf an agent calls. It returns "" if the
// agent calls for itself or the caller is not an agent.
func callingTaskID(ctx context.Context, caller transport.Identity) string {
	if caller.Role != pb.MemberRole_MEMBER_ROLE_AGENT {
		return ""
	}
	return strings.Join(metadata.ValueFromIncomingContext(ctx, compat.TaskMetadataKey), "")
}

// principalForTask converts an agent's principal to the principal of a task on the agent's node. A
// failed lookup is reported as DENIED, so that a lagging server catches up with the leader and
// tries again.
func principalForTask(by *auth.Principal, st *state.State, task, method string) (*auth.Principal, error) {
	a, err := findCallingTask(st, by.MemberID(), &pb.Attempted{TaskId: task, Epoch: st.Task(task).GetEpoch()})
	if err != nil {
		return nil, &fault.Error{Fault: &pb.Fault{Kind: pb.ErrorKind_ERROR_KIND_DENIED, Message: fault.From(err).Fault.Message}}
	}
	if err := a.checkSubmitPermission(); err != nil {
		if everyTaskMethods[method] {
			return by.ForTaskInOwnQueue(a.job, task)
		}
		return nil, err
	}
	if managingMethods[method] && !access.HasManagePermission(a.job.Spec) {
		return nil, taskMethodDeniedError(method)
	}
	return by.ForTask(a.job, task)
}

// confineTaskSubmissions restricts the jobs that a task submits. It does nothing for other callers.
func confineTaskSubmissions(ctx context.Context, b Backend, reqs ...*pb.SubmitJobRequest) error {
	task := auth.FromContext(ctx).TaskID()
	if task == "" {
		return nil
	}
	st, err := b.ConsistentState(ctx)
	if err != nil {
		return err
	}
	a, err := findCallingTask(st, auth.FromContext(ctx).MemberID(), &pb.Attempted{TaskId: task, Epoch: st.Task(task).GetEpoch()})
	if err != nil {
		return err
	}
	if err := a.checkCanSubmit(); err != nil {
		return err
	}
	for _, req := range reqs {
		if req.GetSpec() == nil { // rejected later
			continue
		}
		rolesWithOwnCode := countRolesWithCode(req.Spec)
		if err := a.confineSubmittedSpec(req.Spec); err != nil {
			return err
		}
		if len(req.RequestDigests) > 0 && req.RequestId != "" { // the CLI sends digests
			req.RequestId = taskScopedRequestID(a.job.Id, req.RequestId)
		} else {
			req.RequestId = taskScopedRequestID(a.job.Id, cmp.Or(req.RequestId, b.NewRequestID()))
		}
		inheritsCode := countRolesWithCode(req.Spec) > rolesWithOwnCode
		if change := reportedCodeChange(ctx); change != "" && inheritsCode && st.RequestRecord(req.RequestId) == nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the job would run the code with which this task started, but %s", change).
				Hint("to submit the current files, run: $LLMOS_PROGRAM run FILE")
		}
	}
	return nil
}

// reportedCodeChange returns the reason why the calling task's files differ from its uploaded code, or "".
func reportedCodeChange(ctx context.Context) string {
	return strings.Join(metadata.ValueFromIncomingContext(ctx, compat.ChangedCodeMetadataKey), "")
}

func countRolesWithCode(spec *pb.JobSpec) (n int) {
	for _, role := range subjobs.Roles(spec) {
		if jobspec.FindInput(role, pb.InputUse_INPUT_USE_CODE) != nil {
			n++
		}
	}
	return n
}
