package hooks

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// The prolog and the epilog run as the agent's user. Their environment therefore has only values that
// the servers or the node have validated, and never the job's own variables or secrets.

// DescribeTask returns the Task for an assignment. If the task shares its hooks, siblings lists the
// attempt's tasks on the node, and the variables describe the first task and the devices of all.
func DescribeTask(s taskenv.Site, a *pb.Assignment, siblings []*pb.Assignment) Task {
	if len(siblings) == 0 {
		siblings = []*pb.Assignment{a}
	}
	var grants []*pb.DeviceGrant
	for _, other := range siblings {
		for _, g := range other.GetAllocation().GetDevices() {
			if !slices.ContainsFunc(grants, func(known *pb.DeviceGrant) bool { return known.GetDeviceId() == g.GetDeviceId() }) {
				grants = append(grants, g)
			}
		}
	}
	env := slices.Concat(describeTaskEnv(s, siblings[0], grants), s.DeviceSelectionEnv(grants), describeAttemptEnv(a.GetHooks()))
	return Task{ID: a.GetTask().GetId(), Attempt: AttemptKey(a.GetTask()), Env: env, Context: a.GetHooks()}
}

func describeTaskEnv(s taskenv.Site, a *pb.Assignment, grants []*pb.DeviceGrant) []string {
	t := a.GetTask()
	// A container's user may not exist on the host. An empty name would be unsafe in a path.
	account, uid, gid := "nobody", "65534", "65534"
	if u, err := s.HostAccount(a); err == nil {
		account, uid, gid = u.Username, u.Uid, u.Gid
	}
	var ids, indices []string
	for _, g := range grants {
		ids = append(ids, g.GetDeviceId())
		if s.Device == nil {
			continue
		}
		if d := s.Device(g.GetDeviceId()); d != nil {
			indices = append(indices, strconv.Itoa(int(d.Index)))
		}
	}
	number := t.GetJobId()
	if a.GetJobNumber() != 0 {
		number = strconv.FormatUint(a.GetJobNumber(), 10)
	}
	queue, gpus := cmp.Or(a.GetQueue(), "default"), strings.Join(indices, ",")
	return []string{
		"LLMOS_JOB_ID=" + t.GetJobId(), "LLMOS_JOB_NAME=" + a.GetJobName(), "LLMOS_TASK_ID=" + t.GetId(), "LLMOS_QUEUE=" + queue,
		"LLMOS_JOB_USER=" + a.GetUser(), "LLMOS_UNIX_USER=" + account,
		fmt.Sprint("LLMOS_RANK=", t.GetRank()), fmt.Sprint("LLMOS_LOCAL_RANK=", t.GetLocalRank()),
		"LLMOS_DEVICES=" + strings.Join(ids, ","), "LLMOS_DEVICE_INDICES=" + gpus,
		"SLURM_JOB_ID=" + number, "SLURM_JOBID=" + number, "SLURM_JOB_NAME=" + a.GetJobName(), "SLURM_JOB_PARTITION=" + queue,
		"SLURM_JOB_USER=" + account, "SLURM_JOB_UID=" + uid, "SLURM_JOB_GID=" + gid, "SLURM_JOB_GPUS=" + gpus,
		"SLURM_UID=" + uid, "SLURM_JOB_ACCOUNT=" + queue,
	}
}

func describeAttemptEnv(h *pb.HookContext) []string {
	if h == nil {
		return nil
	}
	env := []string{"SLURM_CLUSTER_NAME=" + h.ClusterName, fmt.Sprint("SLURM_JOB_NUM_NODES=", h.NodeCount), fmt.Sprint("SLURM_JOB_RESTART_COUNT=", h.RestartCount)}
	if h.NodeList != "" {
		env = append(env, "SLURM_NODELIST="+h.NodeList)
	}
	return env
}

// describeExitEnv returns the environment variables that tell the epilog how a task ended.
func describeExitEnv(e exec.Exit) []string {
	code := e.Code
	if e.Signal != 0 {
		code = 0
	}
	return []string{"LLMOS_TASK_STATE=" + string(e.State), fmt.Sprint("LLMOS_EXIT_CODE=", e.Code), fmt.Sprint("LLMOS_EXIT_SIGNAL=", e.Signal),
		fmt.Sprint("SLURM_JOB_EXIT_CODE=", code<<8|e.Signal), fmt.Sprintf("SLURM_JOB_EXIT_CODE2=%d:%d", code, e.Signal)}
}
