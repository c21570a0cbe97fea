package taskenv

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

const (
	gib                 = 1 << 30
	firstAttemptTaskID  = "j-1.e1.r0"
	secondAttemptTaskID = "j-1.e2.r0"
)

// shellTask returns an assignment that runs a shell script.
func shellTask(t *testing.T, id, script string) *pb.Assignment {
	t.Helper()
	task := &pb.Task{Id: id, JobId: "j-1"}
	if _, err := fmt.Sscanf(id, "j-1.e%d.r%d", &task.Epoch, &task.Rank); err != nil {
		t.Fatal(err)
	}
	return &pb.Assignment{Task: task, Role: &pb.RoleSpec{Name: "worker", Command: []string{"/bin/sh", "-c", script}},
		Allocation: &pb.Allocation{TaskId: id}, Attempt: &pb.Attempt{JobId: "j-1", Epoch: task.Epoch, WorldSize: 1}}
}

func fractionalGrant(id string, bytes int64) *pb.DeviceGrant {
	return &pb.DeviceGrant{DeviceId: id, ShareMilli: 250, MemoryBytes: bytes}
}

func wholeDeviceGrant(id string) *pb.DeviceGrant {
	return &pb.DeviceGrant{DeviceId: id, ShareMilli: 1000, MemoryBytes: 80 * gib}
}
