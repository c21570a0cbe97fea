package api

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"

	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// storeWrittenFiles reports the written files of a running job, and returns the name of their artifact.
func (t *teamCluster) storeWrittenFiles(job *pb.Job) string {
	name, digest := state.WrittenFilesArtifact(job, 0), sha256.Sum256(fmt.Append(nil, job.Id, job.Epoch))
	t.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: "n-1",
		Version: &pb.ArtifactVersion{Artifact: name, JobId: job.Id, Epoch: t.f.State().Job(job.Id).Epoch, ManifestSha256: digest[:], ContentName: "out", SizeBytes: 1, Files: 1}}}})
	return name
}

func firstError[T any](stream interface{ Recv() (T, error) }, err error) error {
	if err == nil {
		_, err = stream.Recv()
	}
	return fault.Crossed(err, false)
}

// The agent of this test lacks the files, so a call that is allowed may fail later.
func TestEveryWayToTaskFilesGivesTheAnswerOfExec(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	c.setAccount("ralf", "ralf")
	shared := jobWithSubmitPermission("shared", "red")
	shared.Shared = true
	jobs := map[string]*pb.Job{
		"plain":           c.mustSubmit("rita", teamJobSpec("plain", "red")),
		"shared":          c.mustSubmit("rita", shared),
		"private account": c.mustSubmit("ralf", teamJobSpec("private", "red")),
	}
	artifacts := map[string]string{}
	for kind, job := range jobs {
		c.startJob(job)
		artifacts[kind] = c.storeWrittenFiles(job)
	}
	type caller struct {
		api        pb.ClusterServiceClient
		ctx        context.Context
		handlerCtx context.Context
	}
	inSharedTask := metadata.AppendToOutgoingContext(c.ctx, compat.TaskMetadataKey, taskID(jobs["shared"].Id, 1, 0))
	callers := map[string]caller{}
	for _, user := range teamUsers {
		handlerCtx, _ := c.authorizedContext(user.name, pb.ClusterService_GetJob_FullMethodName)
		callers[user.name] = caller{c.clusterClient(user.name), c.ctx, handlerCtx}
	}
	asTask, err := auth.ContextAsJobOwner(callers["admin"].handlerCtx, jobs["shared"], taskID(jobs["shared"].Id, 1, 0))
	c.mustSucceed(nil, err)
	callers["the shared job's task"] = caller{pb.NewClusterServiceClient(c.dialAs(c.backend, roleAgent, "n-1")), inSharedTask, asTask}
	isAllowed := func(err error) bool {
		return err == nil || fault.Kind(err) != denied && !strings.Contains(err.Error(), "there is no ")
	}
	answers := map[bool]int{}
	for kind, job := range jobs {
		for name, by := range callers {
			_, _, err := findRunningTask(by.handlerCtx, c.f.State(), job.Id, 0)
			want := err == nil
			answers[want]++

			collected, err := by.api.CollectFiles(by.ctx, &pb.CollectFilesRequest{JobId: job.Id, StoredOnly: true})
			if isTask := by.ctx == inSharedTask; isAllowed(err) != (want && !isTask) { // no task may call CollectFiles
				t.Errorf("the pull of the %s job by %s returned %v, want allowed = %t", kind, name, err, want)
			}
			artifact := artifacts[kind]
			if err == nil { // the caller may get a version of their own
				artifact = collected.Artifact.Name
			}
			ways := map[string]error{}
			ways["read"] = firstError(by.api.ReadContent(by.ctx, &pb.ReadContentRequest{Artifact: &pb.ArtifactRef{Name: artifact}, AsQueue: "red", Manifest: true}))
			_, ways["listing"] = by.api.ListArtifacts(by.ctx, &pb.ListArtifactsRequest{Name: artifact, AsQueue: "red"})
			_, ways["input"] = by.api.PlanJob(by.ctx, &pb.PlanJobRequest{Spec: withInput(teamJobSpec("reader", "red"), artifact)})
			for way, err := range ways {
				if isAllowed(err) != want {
					t.Errorf("the %s of the %s job's files by %s returned %v, want allowed = %t", way, kind, name, err, want)
				}
			}
		}
	}
	if answers[true] < len(jobs) || answers[false] < len(jobs) {
		t.Errorf("exec gave the answers %v, want both answers for each job", answers)
	}
}

func TestFilesOfAttemptsWithoutTaskRecordsAreCollected(t *testing.T) {
	const attempts = state.RetainedTaskEpochs + 2
	c := newTeamCluster(t)
	c.startContentAgent()
	spec := teamJobSpec("train", "red")
	spec.Retries = attempts
	id := c.mustSubmit("rita", spec).Id
	for range attempts {
		c.startJob(c.f.State().Job(id))
		c.storeWrittenFiles(c.f.State().Job(id))
		c.reportTaskState(id, "n-1", 0, taskFailed, 1)
	}
	files, err := c.clusterClient("rita").CollectFiles(c.ctx, &pb.CollectFilesRequest{JobId: id, AllAttempts: true})
	if err != nil || len(files.Earlier)+1 != attempts || files.Incomplete {
		t.Errorf("CollectFiles() = %v, %v; want the complete files of %d attempts", files, err, attempts)
	}
}

func TestFilesStayPrivateAfterTheirTaskRecordsAreGone(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	c.setAccount("ralf", "ralf")
	id := c.mustSubmit("ralf", teamJobSpec("private", "red")).Id
	c.startJob(c.f.State().Job(id))
	artifact := c.storeWrittenFiles(c.f.State().Job(id))
	// No attempt has a record of rank 1, as after an elastic job has shrunk and restarted many times.
	_, err := c.clusterClient("olga").CollectFiles(c.ctx, &pb.CollectFilesRequest{JobId: id, Rank: 1, StoredOnly: true})
	c.wantError(err, denied, "Unix account")
	_, err = c.clusterClient("olga").RemoveArtifact(c.ctx, &pb.RemoveArtifactRequest{Artifact: &pb.ArtifactRef{Name: artifact}, All: true, AsQueue: "red"})
	c.wantError(err, denied, "Unix account")
}

func TestRemovalOfANodeDoesNotChangeWhoMayReadItsFiles(t *testing.T) {
	c := newTeamCluster(t)
	job := c.mustSubmit("rita", teamJobSpec("plain", "red"))
	c.startJob(job)
	c.reportTaskState(job.Id, "n-1", 0, taskFailed, 1)
	c.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "n-1", State: pb.NodeState_NODE_STATE_SILENT}}})
	c.mustApply(&pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: "n-1"}}})
	c.mustSucceed(c.clusterClient("olga").CollectFiles(c.ctx, &pb.CollectFilesRequest{JobId: job.Id, StoredOnly: true}))
}
