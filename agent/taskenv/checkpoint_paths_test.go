package taskenv

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestContainerCheckpointPathMapsToHostPath(t *testing.T) {
	s := Site{TasksDir: "/data/tasks"}
	const own = "/data/tasks/t/work/checkpoints"
	for _, c := range []struct{ image, path, workdir, named, want string }{
		{"py", "/workspace/ckpt", "", "/workspace/ckpt/step-1", own + "/step-1"},
		{"py", "/workspace/ckpt", "", "ckpt/step-1", own + "/step-1"},
		{"py", "/workspace/ckpt", "/workspace/src", "../ckpt/step-1", own + "/step-1"},
		{"py", "ckpt", "/workspace", "ckpt/step-1", own + "/step-1"},
		{"py", "/workspace/ckpt", "", "/elsewhere/step-1", "/elsewhere/step-1"},
		{"py", "/workspace/ckpt", "", own + "/step-1", own + "/step-1"},
		{"py", "ckpt", "", "ckpt/step-1", "ckpt/step-1"},
		{"", "/srv/ckpt", "/srv", "/srv/ckpt/step-1", "/srv/ckpt/step-1"},
	} {
		a := &pb.Assignment{Task: &pb.Task{Id: "t"}, Role: &pb.RoleSpec{Image: c.image, Workdir: c.workdir}, Checkpoint: &pb.CheckpointSpec{Path: c.path}}
		if got := s.CheckpointHostPath(a, c.named); got != c.want {
			t.Errorf("CheckpointHostPath() for %+v = %s, want %s", c, got, c.want)
		}
	}
}
