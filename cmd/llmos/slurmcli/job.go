package slurmcli

import (
	"cmp"
	"fmt"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"llmos/proto/client"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/server/jobinput"
)

// job is a job, an array element, or the pending elements of an array, in Slurm's terms.
type job struct {
	*pb.Job
	view    *pb.JobView
	array   *pb.Job // nil unless the job is an array element
	indices string  // set if the row stands for several pending elements
	hosts   []string
	user    string
	reason  string // why the job is pending
	now     time.Time
}

// jobStates lists Slurm's job states with their short forms, in the order of squeue.
var jobStates = [][2]string{{"PENDING", "PD"}, {"RUNNING", "R"}, {"SUSPENDED", "S"}, {"COMPLETED", "CD"}, {"CANCELLED", "CA"}, {"FAILED", "F"}, {"TIMEOUT", "TO"},
	{"NODE_FAIL", "NF"}, {"PREEMPTED", "PR"}, {"BOOT_FAIL", "BF"}, {"DEADLINE", "DL"}, {"OUT_OF_MEMORY", "OOM"}, {"COMPLETING", "CG"}, {"CONFIGURING", "CF"},
	{"REQUEUED", "RQ"}, {"RESIZING", "RS"}, {"REVOKED", "RV"}, {"SPECIAL_EXIT", "SE"}, {"STOPPED", "ST"}, {"REQUEUE_HOLD", "RH"}, {"REQUEUE_FED", "RF"}, {"SIGNALING", "SI"}, {"STAGE_OUT", "SO"}}

// stateIndex returns the position of a long or short state name in jobStates, or -1.
func stateIndex(name string) int {
	for i, s := range jobStates {
		if strings.EqualFold(name, s[0]) || strings.EqualFold(name, s[1]) {
			return i
		}
	}
	return -1
}

func (j *job) state() string { return slurm.JobState(j.view) }

func (j *job) isPending() bool  { return j.State == pb.JobState_JOB_STATE_PENDING }
func (j *job) isFinished() bool { return client.Finished(j.State) }

func (j *job) option(name string) string { return j.Spec.GetSlurm().GetOptions()[name] }

// rawID returns the job's number, or the ID of a job that predates numbers.
func (j *job) rawID() string {
	if j.indices != "" {
		return numberOrID(j.array)
	}
	return numberOrID(j.Job)
}

func numberOrID(j *pb.Job) string {
	if j.Number == 0 {
		return j.Id
	}
	return strconv.FormatUint(j.Number, 10)
}

// id returns the job's ID as Slurm shows it, such as 12, 12_3 or 12_[4-9%2].
func (j *job) id() string {
	switch {
	case j.array == nil:
		return j.rawID()
	case j.indices != "":
		return j.arrayID() + "_[" + j.indices + "]"
	}
	return j.arrayID() + "_" + j.arrayIndex()
}

func (j *job) arrayID() string { return numberOrID(cmp.Or(j.array, j.Job)) }

func (j *job) arrayIndex() string {
	if j.array == nil {
		return "N/A"
	}
	return cmp.Or(j.indices, strconv.Itoa(int(j.ArrayIndex)))
}

func (j *job) name() string { return slurm.JobName(j.Spec) }

func (j *job) partition() string {
	return slurm.Partition(j.Spec.GetSlurm().GetOptions(), cmp.Or(j.Spec.GetQueue(), jobinput.DefaultQueueName))
}

func (j *job) qos() string { return slurm.JobQOS(j.Spec) }

func (j *job) uid() string { return strconv.Itoa(int(j.Spec.GetSlurm().GetUid())) }
func (j *job) gid() string { return strconv.Itoa(int(j.Spec.GetSlurm().GetGid())) }

func (j *job) workDir() string { return cmp.Or(j.option("chdir"), j.Spec.Roles[0].Workdir) }

func (j *job) command() string {
	if j.Spec.Slurm != nil {
		return orNull(j.Spec.Slurm.Script)
	}
	return orNull(cmp.Or(j.Spec.Roles[0].Command...))
}

func orNull(text string) string { return cmp.Or(text, "(null)") }

// outputPaths returns the files of a batch script's output.
func (j *job) outputPaths() (stdout, stderr string) {
	if !j.Spec.GetSlurm().GetBatch() {
		return "", ""
	}
	env := slurm.Env{"SLURM_JOB_ID": j.rawID(), "SLURM_JOB_NAME": j.name(), "SLURM_JOB_USER": j.user, "SLURMD_NODENAME": cmp.Or(cmp.Or(j.hosts...), "%N"), "SLURM_NODEID": "0", "SLURM_PROCID": "0"}
	if j.array != nil {
		env["SLURM_ARRAY_JOB_ID"], env["SLURM_ARRAY_TASK_ID"] = j.arrayID(), strconv.Itoa(int(j.ArrayIndex))
	}
	path := func(pattern string) string {
		if name := slurm.FileName(pattern, env); filepath.IsAbs(name) {
			return name
		}
		return filepath.Join(j.workDir(), slurm.FileName(pattern, env))
	}
	stdout, stderr = slurm.OutputPatterns(j.Spec.Slurm.Options, j.array != nil)
	return path(stdout), path(stderr)
}

// totalShare returns the resources of all tasks of a spec.
func totalShare(spec *pb.JobSpec) (s slurm.Share) {
	for i, r := range spec.Roles {
		count, tasks := int(r.Count), 1
		if spec.Slurm != nil {
			tasks = int(spec.Slurm.RoleTasks[i])
		}
		s.Tasks, s.CPUs, s.GPUs = s.Tasks+count*tasks, s.CPUs+count*int(slurm.RoleCPUs(r)), s.GPUs+count*int(r.Resources.GetGpus())
		s.Memory += int64(count) * r.Resources.GetMemoryBytes() / mib
	}
	return s
}

// share returns the resources that the job got, or the request of a pending job.
func (j *job) share() slurm.Share {
	s := totalShare(j.Spec)
	if j.Allocated != nil && !j.isPending() {
		s.CPUs = int(slurm.WholeCPUs(j.Allocated.CpuMilli))
		s.GPUs = int(j.Allocated.Gpus)
		s.Memory = j.Allocated.MemoryBytes / mib
	}
	return s
}

func (j *job) nodeCount() int {
	requested := 0
	for _, r := range j.Spec.GetRoles() {
		requested += int(r.Count)
	}
	return cmp.Or(len(j.hosts), requested)
}

// tres formats resources as squeue and scontrol do.
func tres(s slurm.Share, nodes int) string {
	text := fmt.Sprintf("cpu=%d", s.CPUs)
	if s.Memory > 0 {
		text += ",mem=" + slurm.FormatMemory(s.Memory)
	}
	if nodes > 0 {
		text += fmt.Sprintf(",node=%d,billing=%d", nodes, s.CPUs)
	}
	if s.GPUs > 0 {
		text += fmt.Sprintf(",gres/gpu=%d", s.GPUs)
	}
	return text
}

// gresPerNode returns the job's request for GPUs on each node, or "".
func (j *job) gresPerNode() string {
	switch gpus := j.Spec.Roles[0].Resources.GetGpus(); {
	case j.option("gres") != "":
		return "gres:" + j.option("gres")
	case j.option("gpus-per-node") != "":
		return "gres:gpu:" + j.option("gpus-per-node")
	case j.Spec.Slurm == nil && gpus > 0:
		return fmt.Sprintf("gres:gpu:%d", gpus)
	}
	return ""
}

// minMemory returns the memory request as the user gave it.
func (j *job) minMemory() string {
	if perCPU, err := slurm.ParseMemory(j.option("mem-per-cpu")); err == nil {
		return slurm.FormatMemory(perCPU)
	}
	return slurm.FormatMemory(j.Spec.Roles[0].Resources.GetMemoryBytes() / mib)
}

func (j *job) dependency() string {
	if len(j.BlockedBy) == 0 {
		return "(null)"
	}
	if text := j.option("dependency"); text != "" {
		return strings.ReplaceAll(text, ",", "(unfulfilled),") + "(unfulfilled)"
	}
	return strings.Join(j.BlockedBy, ",")
}

// startMS returns when the current or last attempt started, or 0.
func (j *job) startMS() int64 {
	if j.isPending() {
		return 0
	}
	return cmp.Or(j.view.Attempt.GetRunningMs(), j.view.Attempt.GetPlacedMs(), j.FinishedMs)
}

func (j *job) limit() time.Duration { return time.Duration(j.Spec.TimeLimitMs) * time.Millisecond }

func (j *job) elapsed() time.Duration {
	if j.startMS() == 0 {
		return 0
	}
	return wholeSeconds(j.startMS(), cmp.Or(j.FinishedMs, j.now.UnixMilli()))
}

// wholeSeconds returns the difference of two times as their timestamps show it.
func wholeSeconds(fromMS, toMS int64) time.Duration {
	return time.Duration(max(0, toMS/1000-fromMS/1000)) * time.Second
}

// endMS returns the actual end, or the time at which the job reaches its limit, or 0.
func (j *job) endMS() int64 {
	if j.FinishedMs == 0 && j.startMS() != 0 && j.Spec.TimeLimitMs != 0 {
		return j.startMS() + j.Spec.TimeLimitMs
	}
	return j.FinishedMs
}

func formatLimit(limit, value time.Duration, format func(time.Duration) string) string {
	if limit == 0 {
		return "UNLIMITED"
	}
	return format(value)
}

func formatTime(ms int64, unknown string) string {
	if ms == 0 {
		return unknown
	}
	return time.UnixMilli(ms).Format(slurm.TimeLayout)
}

// exit returns the exit code and the signal of the job's script.
func (j *job) exit() (code, signal int) {
	switch j.state() {
	case "OUT_OF_MEMORY":
		return 0, 125
	case "FAILED":
		if len(j.SlurmSteps) > 0 && j.SlurmSteps[0].Id == slurm.BatchStep && j.SlurmSteps[0].Signal != 0 {
			return 0, int(j.SlurmSteps[0].Signal)
		}
		return int(j.ExitCode), 0
	}
	return 0, 0
}

func (j *job) exitText() string {
	code, signal := j.exit()
	return fmt.Sprintf("%d:%d", code, signal)
}

func (j *job) restarts() int {
	if j.isPending() {
		return int(compat.AttemptCount(j.Job))
	}
	return max(0, int(compat.AttemptCount(j.Job))-1)
}

// reasonText returns Slurm's reason code.
func (j *job) reasonText() string {
	switch j.state() {
	case "PENDING":
		return j.reason
	case "FAILED":
		return "NonZeroExitCode"
	case "TIMEOUT":
		return "TimeLimit"
	case "OUT_OF_MEMORY":
		return "OutOfMemory"
	}
	return "None"
}

func (j *job) nice() string { return strconv.Itoa(int(slurm.Nice(j.Spec))) }

// priority returns the job's priority, which is 0 while the job is held.
func (j *job) priority() int {
	if j.Held {
		return 0
	}
	return int(j.Spec.Priority)
}

// expectedStartMS is like startMS, but also knows the start time in --begin.
func (j *job) expectedStartMS() int64 {
	if j.isPending() && j.RetryMs > j.now.UnixMilli() {
		return j.RetryMs
	}
	return j.startMS()
}

// minCPUs returns the CPUs that the job needs on each node.
func (j *job) minCPUs() int {
	if j.Spec.Slurm == nil {
		return int(slurm.RoleCPUs(j.Spec.Roles[0]))
	}
	r, _ := slurm.ParseResources(j.Spec.Slurm.Options) // the submission has checked the options
	return max(r.MinCPUs, max(1, r.CPUsPerTask)*max(1, r.TasksPerNode))
}

func (j *job) groupName() string {
	if g, err := user.LookupGroupId(j.gid()); err == nil && j.Spec.Slurm != nil {
		return g.Name
	}
	return j.user
}
