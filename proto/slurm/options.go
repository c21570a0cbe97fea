package slurm

import (
	"math/bits"
	"slices"
	"strings"
)

// Command is a set of Slurm commands.
type Command uint8

// The commands, in the order of Commands.
const (
	Sbatch Command = 1 << iota
	Srun
	Salloc
	Squeue
	Scancel
	Sacct
	Scontrol
	Sinfo

	// Submitting is the set of commands that create a job.
	Submitting  = Sbatch | Srun | Salloc
	allCommands = ^Command(0)
)

// CommandNamed returns the command with the given name, or 0.
func CommandNamed(name string) Command {
	if i := slices.Index(Commands, name); i >= 0 {
		return 1 << i
	}
	return 0
}

// String returns the name of a single command.
func (c Command) String() string { return Commands[bits.TrailingZeros8(uint8(c))] }

// Argument states whether an option has a value.
type Argument uint8

// The kinds of argument. An optional argument must be attached to its option.
const (
	NoArgument Argument = iota
	Required
	Optional
)

// Support is how llmos treats an option.
type Support uint8

// An option is ignored only if that cannot change what the job computes.
const (
	Supported Support = iota
	Ignored
	Rejected
)

// String returns the words for s in the manual and in messages.
func (s Support) String() string { return [...]string{"supported", "no effect", "rejected"}[s] }

// Option describes an option of one or more commands.
type Option struct {
	Name        string
	Short       byte
	Argument    Argument
	Commands    Command
	Support     Support
	Accumulates bool   // repeated values are joined with commas
	Env         string // variable that sets the option, without the command's prefix
	Aliases     string // other long names, separated by spaces
	Note        string // differences from Slurm; for a rejected option, the closest equivalent
}

// Variable returns the environment variable that sets o for a command, or "".
func (o *Option) Variable(command Command) string {
	switch {
	case o.Commands&command == 0:
		return ""
	case command == Srun && o.Name == "cpus-per-task":
		return "SRUN_CPUS_PER_TASK"
	case o.Env == "":
		return ""
	case strings.HasPrefix(o.Env, "CONTAINER_"):
		return "PYXIS_" + o.Env
	case command != Srun:
		return strings.ToUpper(command.String()) + "_" + o.Env
	case o.Name == "export":
		return "SLURM_EXPORT_ENV"
	case o.Name == "job-name" || o.Argument == Required && (strings.Contains(o.Env, "GPU") || strings.HasPrefix(o.Env, "MEM")):
		return "" // a job exports these variables, and its steps inherit the options from the job itself
	}
	return "SLURM_" + o.Env
}

// Options lists the options of all commands.
var Options = []Option{
	{Name: "account", Short: 'A', Argument: Required, Commands: Submitting, Env: "ACCOUNT", Note: "Recorded. If it names a queue and no partition does, the job runs in that queue."},
	{Name: "acctg-freq", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "array", Short: 'a', Argument: Required, Commands: Sbatch, Env: "ARRAY_INX", Note: "At most 10,000 elements."},
	{Name: "auto-resume", Argument: Optional, Commands: Srun, Support: Ignored, Note: "An option of SageMaker HyperPod. After a node failure, llmos restarts the whole script instead of the step, unless the job has --no-requeue."},
	{Name: "batch", Argument: Required, Commands: Sbatch, Support: Rejected, Note: "The script runs on the job's first node."},
	{Name: "bb", Argument: Required, Commands: Submitting, Support: Rejected, Note: "To stage data, use #LLMOS inputs."},
	{Name: "bbf", Argument: Required, Commands: Submitting, Support: Rejected, Note: "To stage data, use #LLMOS inputs."},
	{Name: "bcast", Argument: Optional, Commands: Srun, Support: Rejected, Note: "Put the program on a shared file system."},
	{Name: "begin", Short: 'b', Argument: Required, Commands: Submitting},
	{Name: "bell", Commands: Salloc, Support: Ignored},
	{Name: "chdir", Short: 'D', Argument: Required, Commands: Submitting, Aliases: "workdir", Note: "The job fails if the directory does not exist."},
	{Name: "cluster-constraint", Argument: Required, Commands: Submitting, Support: Rejected, Note: "To select a cluster, use llmos context."},
	{Name: "clusters", Short: 'M', Argument: Required, Commands: allCommands, Support: Ignored, Aliases: "cluster", Note: "The commands use the cluster of the current llmos context."},
	{Name: "comment", Argument: Required, Commands: Submitting},
	{Name: "constraint", Short: 'C', Argument: Required, Commands: Submitting, Env: "CONSTRAINT", Note: "A feature is a node label's value, KEY=VALUE or a GPU model. Features combine with & and the vertical bar."},
	{Name: "container", Argument: Required, Commands: Submitting, Support: Rejected, Note: "To run the whole job in a container, use #LLMOS image."},
	{Name: "container-entrypoint", Commands: Srun, Support: Rejected, Aliases: "container-entrypoint-log", Note: "Put the entrypoint before the command."},
	{Name: "container-env", Argument: Required, Commands: Srun, Accumulates: true, Env: "CONTAINER_ENV"},
	{Name: "container-image", Argument: Required, Commands: Srun, Env: "CONTAINER_IMAGE",
		Note: "A .sqsh or .sif file, or REGISTRY#NAME. A file needs Apptainer."},
	{Name: "container-image", Argument: Required, Commands: Sbatch | Salloc, Support: Rejected, Aliases: "container-mounts container-workdir container-name container-env container-writable container-readonly container-save container-mount-home no-container-mount-home container-remap-root no-container-remap-root container-entrypoint no-container-entrypoint", Note: "Pass the option to srun. To run the whole script in a container, use #LLMOS image and #LLMOS mounts."},
	{Name: "container-mount-home", Commands: Srun, Env: "CONTAINER_MOUNT_HOME"},
	{Name: "container-mounts", Argument: Required, Commands: Srun, Accumulates: true, Env: "CONTAINER_MOUNTS", Note: "The node must allow each source with --allow-mount."},
	{Name: "container-name", Argument: Required, Commands: Srun, Env: "CONTAINER_NAME", Note: "A named container lasts until the job ends or is requeued."},
	{Name: "container-readonly", Commands: Srun, Env: "CONTAINER_READONLY", Note: "The default."},
	{Name: "container-remap-root", Commands: Srun, Support: Rejected, Env: "CONTAINER_REMAP_ROOT", Note: "Tasks run as your user. To change the image's files, use --container-writable."},
	{Name: "container-save", Argument: Required, Commands: Srun, Support: Rejected, Env: "CONTAINER_SAVE", Note: "Build the image with enroot or apptainer."},
	{Name: "container-unshare", Argument: Required, Commands: Srun, Support: Rejected, Env: "CONTAINER_UNSHARE", Note: "To separate teams, use an isolated queue."},
	{Name: "container-workdir", Argument: Required, Commands: Srun, Env: "CONTAINER_WORKDIR"},
	{Name: "container-writable", Commands: Srun, Env: "CONTAINER_WRITABLE", Note: "The changes are stored on the node's disk."},
	{Name: "contiguous", Commands: Submitting, Support: Rejected, Note: "To keep the nodes close, use #LLMOS within: rack."},
	{Name: "core-spec", Short: 'S', Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "cores-per-socket", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "cpu-bind", Argument: Required, Commands: Srun, Support: Ignored, Aliases: "cpu_bind", Note: "Tasks can use all CPUs of the job on their node."},
	{Name: "cpu-freq", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "cpus-per-gpu", Argument: Required, Commands: Submitting, Env: "CPUS_PER_GPU"},
	{Name: "cpus-per-task", Short: 'c', Argument: Required, Commands: Submitting},
	{Name: "deadline", Argument: Required, Commands: Submitting, Support: Rejected, Note: "To schedule a job by a deadline without cancelling it, use #LLMOS deadline."},
	{Name: "delay-boot", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "dependency", Short: 'd', Argument: Required, Commands: Submitting, Note: "after, afterany, afterok, afternotok, aftercorr and singleton. Alternatives with ? and delays with + are rejected."},
	{Name: "disable-status", Short: 'X', Commands: Srun},
	{Name: "distribution", Short: 'm', Argument: Required, Commands: Submitting, Note: "block or cyclic across nodes. The socket and core parts have no effect."},
	{Name: "epilog", Argument: Required, Commands: Srun, Support: Rejected, Aliases: "prolog task-epilog task-prolog", Note: "Run those commands in the script."},
	{Name: "error", Short: 'e', Argument: Required, Commands: Sbatch | Srun, Env: "ERROR"},
	{Name: "exact", Commands: Srun, Env: "EXACT"},
	{Name: "exclude", Short: 'x', Argument: Required, Commands: Submitting},
	{Name: "exclusive", Argument: Optional, Commands: Submitting, Env: "EXCLUSIVE", Note: "A job gets all CPUs, memory and GPUs of its nodes. With the value user or mcs, a job gets only what it requests, and other users' jobs can share its nodes. For a step, the same as --exact."},
	{Name: "export", Argument: Required, Commands: Sbatch | Srun, Env: "EXPORT", Note: "With NONE, the job gets a minimal environment instead of a login environment."},
	{Name: "export-file", Argument: Required, Commands: Sbatch, Support: Rejected, Note: "Export the variables before you submit the job."},
	{Name: "extra-node-info", Short: 'B', Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "get-user-env", Argument: Optional, Commands: Sbatch | Salloc, Support: Ignored},
	{Name: "gid", Argument: Required, Commands: Submitting, Support: Rejected, Note: "The job runs with the groups of its account."},
	{Name: "gpu-bind", Argument: Required, Commands: Submitting, Env: "GPU_BIND", Note: "none, per_task, single and map_gpu. closest has no effect."},
	{Name: "gpu-freq", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "gpus", Short: 'G', Argument: Required, Commands: Submitting, Env: "GPUS"},
	{Name: "gpus-per-node", Argument: Required, Commands: Submitting, Env: "GPUS_PER_NODE"},
	{Name: "gpus-per-socket", Argument: Required, Commands: Submitting, Support: Rejected, Note: "Use --gpus-per-node."},
	{Name: "gpus-per-task", Argument: Required, Commands: Submitting, Env: "GPUS_PER_TASK"},
	{Name: "gres", Argument: Required, Commands: Submitting, Env: "GRES", Note: "Only gpu. A type matches the start of a word in the model name, in any case."},
	{Name: "gres-flags", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "het-group", Argument: Required, Commands: Srun, Support: Rejected, Note: "For tasks with different resources, use a job file with several roles."},
	{Name: "hint", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "hold", Short: 'H', Commands: Submitting},
	{Name: "ignore-pbs", Commands: Sbatch, Support: Ignored, Note: "llmos never reads #PBS lines."},
	{Name: "immediate", Short: 'I', Argument: Optional, Commands: Srun | Salloc},
	{Name: "input", Short: 'i', Argument: Required, Commands: Sbatch | Srun, Env: "INPUT"},
	{Name: "job-name", Short: 'J', Argument: Required, Commands: Submitting, Env: "JOB_NAME"},
	{Name: "jobid", Argument: Required, Commands: Srun},
	{Name: "kill-command", Short: 'K', Argument: Optional, Commands: Salloc, Support: Ignored},
	{Name: "kill-on-bad-exit", Short: 'K', Argument: Optional, Commands: Srun, Env: "KILL_BAD_EXIT"},
	{Name: "kill-on-invalid-dep", Argument: Required, Commands: Sbatch, Support: Ignored, Note: "llmos always cancels a job whose dependency can never be satisfied."},
	{Name: "label", Short: 'l', Commands: Srun, Env: "LABELIO"},
	{Name: "licenses", Short: 'L', Argument: Required, Commands: Submitting, Support: Rejected, Note: "To limit how many jobs run, use a queue's running_max or an array's %N."},
	{Name: "mail-type", Argument: Required, Commands: Submitting, Note: "END, FAIL, TIME_LIMIT, REQUEUE and ALL become notifications. Other types have no effect."},
	{Name: "mail-user", Argument: Required, Commands: Submitting, Note: "An email address, or the name of a notification destination."},
	{Name: "mcs-label", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "mem", Argument: Required, Commands: Submitting, Env: "MEM_PER_NODE", Note: "No effect on a step. Without a memory option, a job reserves no memory and has no limit."},
	{Name: "mem-bind", Argument: Required, Commands: Submitting, Support: Ignored, Aliases: "mem_bind"},
	{Name: "mem-per-cpu", Argument: Required, Commands: Submitting, Env: "MEM_PER_CPU", Note: "No effect on a step."},
	{Name: "mem-per-gpu", Argument: Required, Commands: Submitting, Env: "MEM_PER_GPU", Note: "No effect on a step."},
	{Name: "mincpus", Argument: Required, Commands: Submitting},
	{Name: "mpi", Argument: Required, Commands: Srun, Env: "MPI_TYPE", Note: "none, and pmix with Open MPI on the nodes. pmi2 is treated as pmix."},
	{Name: "multi-prog", Commands: Srun, Support: Rejected, Note: "Select the program by SLURM_PROCID in a script."},
	{Name: "network", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "nice", Argument: Optional, Commands: Submitting, Note: "Orders pending jobs of equal priority, lowest value first, and causes no preemption. A negative value moves a job ahead of only your own jobs."},
	{Name: "no-bell", Commands: Salloc, Support: Ignored},
	{Name: "no-container-entrypoint", Commands: Srun, Note: "The default."},
	{Name: "no-container-mount-home", Commands: Srun, Note: "The default."},
	{Name: "no-container-remap-root", Commands: Srun, Note: "The default."},
	{Name: "no-kill", Short: 'k', Argument: Optional, Commands: Srun, Support: Ignored, Note: "The job still ends or starts again when it loses a node, as a Slurm job without --no-kill does."},
	{Name: "no-kill", Short: 'k', Argument: Optional, Commands: Sbatch | Salloc, Support: Rejected, Note: "A job starts again when it loses a node. To keep the other processes, use a job file with on_failure: replace."},
	{Name: "no-requeue", Commands: Sbatch, Env: "NO_REQUEUE"},
	{Name: "no-shell", Commands: Salloc},
	{Name: "nodefile", Short: 'F', Argument: Required, Commands: Sbatch | Salloc, Support: Rejected, Note: "Use --nodelist."},
	{Name: "nodelist", Short: 'w', Argument: Required, Commands: Submitting, Note: "A job runs only on these nodes. If --nodes is larger, llmos adds the least busy nodes at submission."},
	{Name: "nodes", Short: 'N', Argument: Required, Commands: Submitting, Note: "For a range, the count is selected at submission."},
	{Name: "ntasks", Short: 'n', Argument: Required, Commands: Submitting, Note: "With --nodes, the tasks are divided evenly."},
	{Name: "ntasks-per-core", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "ntasks-per-gpu", Argument: Required, Commands: Submitting},
	{Name: "ntasks-per-node", Argument: Required, Commands: Submitting, Aliases: "tasks-per-node"},
	{Name: "ntasks-per-socket", Argument: Required, Commands: Submitting, Support: Rejected, Note: "Use --ntasks-per-node."},
	{Name: "open-mode", Argument: Required, Commands: Sbatch | Srun, Env: "OPEN_MODE"},
	{Name: "output", Short: 'o', Argument: Required, Commands: Sbatch | Srun, Env: "OUTPUT", Note: "llmos creates a missing directory."},
	{Name: "overcommit", Short: 'O', Commands: Submitting, Env: "OVERCOMMIT"},
	{Name: "overlap", Commands: Srun, Env: "OVERLAP"},
	{Name: "oversubscribe", Short: 's', Commands: Submitting, Support: Ignored},
	{Name: "parsable", Commands: Sbatch},
	{Name: "partition", Short: 'p', Argument: Required, Commands: Submitting, Env: "PARTITION", Note: "A queue, or a value of the node label partition."},
	{Name: "power", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "prefer", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "preserve-env", Short: 'E', Commands: Srun},
	{Name: "priority", Argument: Required, Commands: Submitting, Support: Rejected, Note: "Use #LLMOS priority, which is from 0 to 100."},
	{Name: "profile", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "propagate", Argument: Optional, Commands: Sbatch | Srun, Note: "By default, a step gets all soft limits of the script. From a login host, only STACK and a NOFILE other than 1024 apply."},
	{Name: "pty", Commands: Srun},
	{Name: "qos", Short: 'q', Argument: Required, Commands: Submitting, Support: Ignored, Env: "QOS", Note: "Recorded."},
	{Name: "quiet", Short: 'Q', Commands: Submitting | Scancel | Scontrol},
	{Name: "quit-on-interrupt", Commands: Srun},
	{Name: "reboot", Commands: Submitting, Support: Rejected, Note: "Ask an operator to reboot the nodes with `llmos maintain`."},
	{Name: "relative", Short: 'r', Argument: Required, Commands: Srun},
	{Name: "requeue", Commands: Sbatch, Env: "REQUEUE"},
	{Name: "reservation", Argument: Required, Commands: Submitting, Env: "RESERVATION"},
	{Name: "resv-ports", Argument: Optional, Commands: Srun, Support: Rejected, Note: "To reserve ports, use a job file with ports."},
	{Name: "signal", Argument: Required, Commands: Submitting, Env: "SIGNAL"},
	{Name: "slurmd-debug", Argument: Required, Commands: Srun, Support: Ignored},
	{Name: "sockets-per-node", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "spread-job", Commands: Submitting, Support: Rejected, Note: "Set the node count with --nodes."},
	{Name: "switches", Argument: Required, Commands: Submitting, Support: Ignored, Note: "llmos always prefers the fewest racks."},
	{Name: "test-only", Commands: Sbatch | Srun},
	{Name: "thread-spec", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "threads", Short: 'T', Argument: Required, Commands: Srun, Support: Ignored},
	{Name: "threads-per-core", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "time", Short: 't', Argument: Required, Commands: Submitting, Env: "TIMELIMIT"},
	{Name: "time-min", Argument: Required, Commands: Submitting, Support: Ignored, Note: "The job gets the whole time limit."},
	{Name: "tmp", Argument: Required, Commands: Submitting, Support: Ignored},
	{Name: "uid", Argument: Required, Commands: Submitting, Note: "The Unix account that runs the job, if the queue allows that account."},
	{Name: "unbuffered", Short: 'u', Commands: Srun, Env: "UNBUFFEREDIO"},
	{Name: "use-min-nodes", Commands: Submitting},
	{Name: "wait", Short: 'W', Commands: Sbatch, Env: "WAIT"},
	{Name: "wait", Short: 'W', Argument: Required, Commands: Srun, Env: "WAIT"},
	{Name: "wait-all-nodes", Argument: Required, Commands: Sbatch | Salloc, Support: Ignored, Note: "The script always starts after all nodes are ready."},
	{Name: "wckey", Argument: Required, Commands: Submitting, Support: Ignored, Env: "WCKEY", Note: "Recorded."},
	{Name: "wrap", Argument: Required, Commands: Sbatch},
	{Name: "account", Short: 'A', Argument: Required, Commands: Squeue | Scancel},
	{Name: "all", Short: 'a', Commands: Squeue | Sinfo | Scontrol, Support: Ignored},
	{Name: "array", Short: 'r', Commands: Squeue},
	{Name: "format", Short: 'o', Argument: Required, Commands: Squeue | Sinfo, Env: "FORMAT"},
	{Name: "Format", Short: 'O', Argument: Required, Commands: Squeue | Sinfo, Env: "FORMAT2"},
	{Name: "hide", Commands: Squeue | Sinfo, Support: Ignored, Aliases: "local federation"},
	{Name: "iterate", Short: 'i', Argument: Required, Commands: Squeue | Sinfo, Support: Rejected, Note: "Use watch, or llmos top."},
	{Name: "jobs", Short: 'j', Argument: Required, Commands: Squeue | Sacct, Accumulates: true, Aliases: "job"},
	{Name: "json", Commands: Squeue | Sacct | Sinfo | Scontrol, Support: Rejected, Aliases: "yaml", Note: "Use llmos ps or llmos nodes with --output json."},
	{Name: "long", Short: 'l', Commands: Squeue | Sinfo | Sacct},
	{Name: "me", Commands: Squeue | Scancel},
	{Name: "name", Short: 'n', Argument: Required, Commands: Squeue | Scancel, Aliases: "jobname"},
	{Name: "noconvert", Commands: Squeue | Sacct | Sinfo},
	{Name: "nodelist", Short: 'w', Argument: Required, Commands: Squeue | Scancel},
	{Name: "noheader", Short: 'h', Commands: Squeue | Sinfo},
	{Name: "partition", Short: 'p', Argument: Required, Commands: Squeue | Scancel | Sinfo, Env: "PARTITION"},
	{Name: "qos", Short: 'q', Argument: Required, Commands: Squeue | Scancel | Sacct},
	{Name: "sort", Short: 'S', Argument: Required, Commands: Squeue | Sinfo, Env: "SORT"},
	{Name: "start", Commands: Squeue},
	{Name: "states", Short: 't', Argument: Required, Commands: Squeue | Scancel | Sinfo, Env: "STATES", Aliases: "state"},
	{Name: "steps", Short: 's', Argument: Optional, Commands: Squeue, Aliases: "step"},
	{Name: "user", Short: 'u', Argument: Required, Commands: Squeue | Scancel, Env: "USERS", Aliases: "users"},
	{Name: "batch", Short: 'b', Commands: Scancel},
	{Name: "full", Short: 'f', Commands: Scancel},
	{Name: "interactive", Short: 'i', Commands: Scancel, Support: Rejected, Note: "Name the jobs to cancel."},
	{Name: "signal", Short: 's', Argument: Required, Commands: Scancel},
	{Name: "accounts", Short: 'A', Argument: Required, Commands: Sacct},
	{Name: "allclusters", Short: 'L', Commands: Sacct, Support: Ignored},
	{Name: "allocations", Short: 'X', Commands: Sacct},
	{Name: "allusers", Short: 'a', Commands: Sacct},
	{Name: "batch-script", Short: 'B', Commands: Sacct, Support: Rejected, Aliases: "env-vars", Note: "llmos does not show a job's script or environment."},
	{Name: "brief", Short: 'b', Commands: Sacct},
	{Name: "delimiter", Argument: Required, Commands: Sacct},
	{Name: "duplicates", Short: 'D', Commands: Sacct, Support: Ignored, Note: "A requeued job has one row. For its attempts, use llmos why."},
	{Name: "endtime", Short: 'E', Argument: Required, Commands: Sacct},
	{Name: "format", Short: 'o', Argument: Required, Commands: Sacct, Accumulates: true, Env: "FORMAT", Aliases: "fields", Note: "Fields for measured usage, such as MaxRSS, are empty. Use llmos report."},
	{Name: "helpformat", Short: 'e', Commands: Sacct},
	{Name: "name", Argument: Required, Commands: Sacct, Accumulates: true},
	{Name: "nodelist", Short: 'N', Argument: Required, Commands: Sacct},
	{Name: "noheader", Short: 'n', Commands: Sacct},
	{Name: "parsable", Short: 'p', Commands: Sacct},
	{Name: "parsable2", Short: 'P', Commands: Sacct},
	{Name: "partition", Short: 'r', Argument: Required, Commands: Sacct},
	{Name: "starttime", Short: 'S', Argument: Required, Commands: Sacct},
	{Name: "state", Short: 's', Argument: Required, Commands: Sacct},
	{Name: "truncate", Short: 'T', Commands: Sacct, Support: Rejected, Note: "For usage in a period, use llmos queue usage."},
	{Name: "units", Argument: Required, Commands: Sacct},
	{Name: "user", Short: 'u', Argument: Required, Commands: Sacct, Aliases: "uid"},
	{Name: "dead", Short: 'd', Commands: Sinfo},
	{Name: "exact", Short: 'e', Commands: Sinfo, Support: Ignored, Note: "Rows are always exact."},
	{Name: "list-reasons", Short: 'R', Commands: Sinfo},
	{Name: "Node", Short: 'N', Commands: Sinfo},
	{Name: "nodes", Short: 'n', Argument: Required, Commands: Sinfo},
	{Name: "reservation", Short: 'T', Commands: Sinfo, Support: Rejected, Note: "Use llmos reserve ls."},
	{Name: "responding", Short: 'r', Commands: Sinfo},
	{Name: "summarize", Short: 's', Commands: Sinfo},
	{Name: "details", Short: 'd', Commands: Scontrol, Support: Ignored},
	{Name: "oneliner", Short: 'o', Commands: Scontrol},
	{Name: "help", Short: 'h', Commands: Submitting | Sacct | Scontrol, Aliases: "usage"},
	{Name: "help", Commands: Squeue | Scancel | Sinfo, Aliases: "usage"},
	{Name: "verbose", Short: 'v', Commands: allCommands, Support: Ignored},
	{Name: "version", Short: 'V', Commands: allCommands},
}
