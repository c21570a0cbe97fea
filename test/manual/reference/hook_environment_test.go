package reference

import (
	"strings"
	"testing"
)

// hookVariables describes the environment of the site hooks. The field when lists the hooks.
var hookVariables = []envRow{
	{names: "PATH", description: "Always `/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin`.", when: "All"},
	{names: "LLMOS_HOOK", description: "`prolog`, `epilog`, `health-check` or `reboot-program`.", when: "All"},
	{names: "LLMOS_NODE_ID LLMOS_NODE_NAME SLURMD_NODENAME", description: "The node's ID and name.", when: "All"},
	{names: "LLMOS_JOB_ID LLMOS_TASK_ID", description: "The IDs of the job and the task.", when: "Prolog, epilog"},
	{names: "SLURM_JOB_ID SLURM_JOBID", description: "The job's number.", when: "Prolog, epilog"},
	{names: "LLMOS_JOB_NAME SLURM_JOB_NAME", description: "The job's name.", when: "Prolog, epilog"},
	{names: "LLMOS_QUEUE SLURM_JOB_PARTITION SLURM_JOB_ACCOUNT", description: "The job's queue.", when: "Prolog, epilog"},
	{names: "LLMOS_JOB_USER", description: "The llmos user who submitted the job.", when: "Prolog, epilog"},
	{names: "LLMOS_UNIX_USER SLURM_JOB_USER SLURM_JOB_UID SLURM_UID SLURM_JOB_GID", description: "The task's Unix account, or `nobody` if the account exists only in a container.", when: "Prolog, epilog"},
	{names: "LLMOS_RANK LLMOS_LOCAL_RANK", description: "The task's rank in the job and on the node.", when: "Prolog, epilog"},
	{names: "LLMOS_DEVICES", description: "The comma-separated IDs of the task's GPUs.", when: "Prolog, epilog"},
	{names: "LLMOS_DEVICE_INDICES SLURM_JOB_GPUS", description: "The comma-separated indices of those GPUs on the host.", when: "Prolog, epilog"},
	{names: "CUDA_VISIBLE_DEVICES", description: "The task's NVIDIA GPUs. Other vendors have their own variables, as in a task.", when: "Prolog, epilog"},
	{names: "SLURM_CLUSTER_NAME", description: "The cluster's name.", when: "Prolog, epilog"},
	{names: "SLURM_NODELIST SLURM_JOB_NUM_NODES", description: "The attempt's nodes, as in `gpu-[1-4]`, and their number. A list longer than 4 KiB is omitted.", when: "Prolog, epilog"},
	{names: "SLURM_JOB_RESTART_COUNT", description: "The number of times that the job has restarted.", when: "Prolog, epilog"},
	{names: "SLURM_SCRIPT_CONTEXT", description: "`prolog_slurmd` or `epilog_slurmd`.", when: "Prolog, epilog"},
	{names: "LLMOS_TASK_STATE", description: "`succeeded`, `failed`, `stopped` or `lost`.", when: "Epilog"},
	{names: "LLMOS_EXIT_CODE LLMOS_EXIT_SIGNAL", description: "The task's exit code, and the signal that killed the task or 0.", when: "Epilog"},
	{names: "SLURM_JOB_EXIT_CODE SLURM_JOB_EXIT_CODE2", description: "The same result as a `wait` status, and as `CODE:SIGNAL`.", when: "Epilog"},
}

func TestHookEnvironmentReferenceIsUpToDate(t *testing.T) {
	var rows [][]string
	for _, v := range hookVariables {
		rows = append(rows, []string{codeList(strings.Fields(v.names)), v.description, v.when})
	}
	checkGeneratedRegion(t, "environment.md", "hooks", markdownTable([]string{"Variable", "Value", "Hooks"}, rows))
}
