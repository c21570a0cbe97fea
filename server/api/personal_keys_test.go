package api

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestMemberCannotFillKeyTable(t *testing.T) {
	c := newTeamCluster(t)
	rita := c.clusterClient("rita")
	var last *pb.CreateAccessKeyResponse
	for range 100 {
		made, err := rita.CreateAccessKey(c.ctx, &pb.CreateAccessKeyRequest{})
		c.mustSucceed(nil, err)
		last = made
	}
	task, ctx := c.startJob(c.mustSubmit("rita", teamJobSpec("batch", "red")))
	_, err := task.CreateAccessKey(ctx, &pb.CreateAccessKeyRequest{})
	c.wantError(err, pb.ErrorKind_ERROR_KIND_LIMIT, "rita has reached the limit of 100 personal API keys")

	c.mustSucceed(c.clusterClient("ralf").CreateAccessKey(c.ctx, &pb.CreateAccessKeyRequest{}))
	c.mustSucceed(rita.RemoveAccessKey(c.ctx, &pb.RemoveAccessKeyRequest{Id: last.Key}))
	c.mustSucceed(task.CreateAccessKey(ctx, &pb.CreateAccessKeyRequest{}))
}

func TestOperatorsTaskGetsOnlyPersonalKey(t *testing.T) {
	c := newTeamCluster(t)
	task, ctx := c.startJob(c.mustSubmit("olga", jobWithSubmitPermission("driver", "red")))
	_, err := task.CreateAccessKey(ctx, &pb.CreateAccessKeyRequest{Queue: "red", Control: true})
	c.wantError(err, denied, "a task is not allowed to create an API key for control endpoints")

	made, err := task.CreateAccessKey(ctx, &pb.CreateAccessKeyRequest{Queue: "red"})
	c.mustSucceed(nil, err)
	if got := made.Record.GetPersonal().GetJobId(); got != "driver-1" {
		t.Errorf("the task's key ends with job %q, want driver-1", got)
	}
	c.mustSucceed(c.accessClient("olga").GiveJob(c.ctx, &pb.GiveJobRequest{JobId: "driver", Person: "rita"}))
	if key := c.f.State().AccessKey(made.Record.Id); key != nil {
		t.Errorf("the key %v of olga has outlasted the transfer of the job", key)
	}
}
