package taskenv

import (
	"testing"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	pb "llmos/proto/llmos/v1"
)

func TestTransportDefaults(t *testing.T) {
	const ownID, reusedID = "llmos:n1:train-1.e1", "llmos:n1:train-1" + exec.ReusedDirSuffix
	const ray = pb.Framework_FRAMEWORK_RAY
	oneHost := &pb.Attempt{WorldSize: 1, RendezvousHost: "192.0.2.1"}
	twoHosts := &pb.Attempt{WorldSize: 2, RendezvousHost: "192.0.2.1"}
	retry := &pb.Task{JobId: "train-1", Epoch: 2}
	ownEnv := map[string]string{"NCCL_HOSTID": "mine", "UCX_TLS": "all"}
	for _, c := range []struct {
		name        string
		assignment  *pb.Assignment
		hostID, ucx string
	}{
		{"first rank", &pb.Assignment{}, ownID, "^posix,cma"},
		{"other role", &pb.Assignment{Task: &pb.Task{JobId: "train-1", Epoch: 1, Role: "engine", Index: 3}}, ownID, "^posix,cma"},
		{"next attempt", &pb.Assignment{Task: retry}, "llmos:n1:train-1.e2", "^posix,cma"},
		{"reusable process", &pb.Assignment{Keep: true}, reusedID, "^posix,cma"},
		{"replacement rank", &pb.Assignment{Keep: true, Task: retry}, reusedID, "^posix,cma"},
		{"spare", &pb.Assignment{Keep: true, SpareOf: "train-1", Task: &pb.Task{JobId: "spare-2"}}, reusedID, "^posix,cma"},
		{"Docker", &pb.Assignment{Role: &pb.RoleSpec{Image: "torch"}}, ownID, ""},
		{"replica", &pb.Assignment{Service: &pb.ServiceSpec{}}, ownID, "^sm"},
		{"owner of services", &pb.Assignment{Services: &pb.ServiceAccess{}}, ownID, "^sm"},
		{"MPI on two hosts", &pb.Assignment{Framework: pb.Framework_FRAMEWORK_MPI, Attempt: twoHosts}, "", "^posix,cma"},
		{"owner of services on two hosts", &pb.Assignment{Services: &pb.ServiceAccess{}, Attempt: twoHosts}, ownID, "^sm"},
		{"Ray on one host", &pb.Assignment{Framework: ray, Attempt: oneHost}, ownID, "^posix,cma"},
		{"Ray on two hosts", &pb.Assignment{Framework: ray, Attempt: twoHosts}, "", "^posix,cma"},
		{"Slurm on two hosts", &pb.Assignment{Slurm: true, Attempt: twoHosts}, "", "^posix,cma"},
		{"own settings", &pb.Assignment{Role: &pb.RoleSpec{Env: ownEnv}}, "mine", "all"},
	} {
		t.Run(c.name, func(t *testing.T) {
			site := Site{NodeID: "n1", TasksDir: t.TempDir(), ProcessDirs: &ProcessDirIndex{}}
			if c.assignment.Task == nil {
				c.assignment.Task = &pb.Task{JobId: "train-1", Epoch: 1}
			}
			env := site.buildEnv(c.assignment, 1)
			if got := processsetup.Getenv(env, "NCCL_HOSTID"); got != c.hostID {
				t.Errorf("NCCL_HOSTID = %q, want %q", got, c.hostID)
			}
			if got := processsetup.Getenv(env, "UCX_TLS"); got != c.ucx {
				t.Errorf("UCX_TLS = %q, want %q", got, c.ucx)
			}
		})
	}
}
