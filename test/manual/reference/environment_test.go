package reference

import (
	"go/ast"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli"
	"llmos/proto/taskconventions"
)

// An envRow describes environment variables. names is separated by spaces. when is the condition
// under which a task receives the variables, or the programs that read the variables.
type envRow struct{ names, when, description string }

const (
	inEveryTask    = "Always."
	inArray        = "The job belongs to a job array."
	whenResuming   = "`LLMOS_RESUME` is set."
	inPyTorchGang  = "The job has several tasks."
	inJAX          = "The framework is `jax`."
	inRay          = "The framework is `ray`."
	withRoles      = "The job has several roles."
	withListedRole = "The job has several roles, and the role has at most 1,024 tasks and ports in total."
	inBuiltEnv     = "llmos has installed the job's dependencies."
	withServices   = "The job has `services`."
	withWeights    = "The service has `weights`."
	withCacheXDG   = "The job does not set `XDG_CACHE_HOME`."
)

// taskVariables describes the environment variables of a task, by the page's region.
var taskVariables = map[string][]envRow{
	"job": {
		{"LLMOS_JOB_ID", inEveryTask, "The ID of the job, such as `train-1`."},
		{"LLMOS_JOB_NAME", inEveryTask, "The name of the job, such as `train`."},
		{"LLMOS_TASK_ID", inEveryTask, "The ID of the task. Every attempt has new task IDs."},
		{"LLMOS_EPOCH", inEveryTask, "The number of the job's current attempt, starting at 1. The value is unrelated to training epochs."},
		{"LLMOS_ROLE", inEveryTask, "The name of the task's role."},
		{"LLMOS_ROLE_INDEX", inEveryTask, "The index of the task within its role, starting at 0."},
		{"LLMOS_NODE_ID", inEveryTask, "The ID of the node that runs the task."},
		{"LLMOS_NODE_NAME", inEveryTask, "The name of the node that runs the task."},
		{"LLMOS_IMAGE", "The task runs in a container.", "The container image of the task."},
		{"LLMOS_FRAMEWORK", "The job sets `framework`, or llmos detects the framework from the command.", "The job's framework: `pytorch`, `tensorflow`, `jax`, `mpi` or `none`."},
		{"LLMOS_SPARE_OF", "The task is a [warm spare](../jobs/fault-tolerance.md#warm-spares).", "The ID of the job in which the spare can replace a failed rank."},
		{"LLMOS_LOST_AFTER_MS", "The job sets `lost_after`.",
			"The job's `lost_after` in milliseconds. The collective operations of llmos add this time to their default timeouts."},
		{"LLMOS_ARRAY_INDEX", inArray, "The array index of this job."},
		{"LLMOS_PARAM_NAME", "The job belongs to a sweep.", "The run's value of one [parameter](../jobs/sweeps.md). `NAME` is the parameter's name in uppercase, with `_` in place of `-` and `.`."},
		{"LLMOS_ARRAY_COUNT", inArray, "The number of indices in the job array."},
		{"LLMOS_ARRAY_MIN LLMOS_ARRAY_MAX", inArray, "The lowest and the highest index of the job array."},
	},
	"ranks": {
		{"RANK", inEveryTask, "The rank of the task among all tasks of the job, starting at 0. The variables in this table do not count [auxiliary tasks](frameworks.md#training-and-auxiliary-roles), which get the values of a job with one task."},
		{"WORLD_SIZE", inEveryTask, "The number of tasks in the current attempt. In an elastic job, the number can change between attempts."},
		{"NODE_RANK", inEveryTask, "The same value as `RANK`. Frameworks treat each task as one node."},
		{"LOCAL_RANK LOCAL_WORLD_SIZE", "The task has at most one GPU, or the framework is `pytorch`, `tensorflow`, `jax` or `mpi`.",
			"Always `0` and `1`, because each task sees only its own GPUs. See [When LOCAL_RANK is not set](#when-local_rank-is-not-set)."},
		{"LLMOS_LOCAL_RANK", inEveryTask, "The index of the task among the job's tasks on the same node, starting at 0. Do not use this index to select a GPU."},
		{"LLMOS_LOCAL_WORLD_SIZE", inEveryTask, "The number of the job's tasks on the same node."},
		{"LLMOS_AUXILIARY_RANK", "Other roles of the job train, and the task's role does not.", "The rank of the task among all tasks of the job, as `llmos logs` shows it."},
		{"MASTER_ADDR", inEveryTask, "The address of the node that runs rank 0."},
		{"MASTER_PORT PET_MASTER_PORT", "Always, unless a job with one task finds no free port on its node.", "A free port on which rank 0 can listen for the other ranks. `torchrun` reads `PET_MASTER_PORT`."},
	},
	"network": {
		{"LLMOS_HOST", inEveryTask, "The address on which the task must listen to be reachable from other nodes. " +
			"The value is the host in the agent's `--listen` setting, or `0.0.0.0`. A replica can get `127.0.0.1`."},
		{"LLMOS_PORT_NAME", "The role has a named port. Services, TensorFlow jobs and MPI jobs get a named port automatically.",
			"The port number that llmos allocated. `NAME` is the port's name in uppercase, with `_` for each character that is not a letter or digit. A service's default port is in `LLMOS_PORT_HTTP`."},
		{"LLMOS_PEER_HOST_NAME", withRoles, "The host of a role's first task. `NAME` is the role's name in uppercase, as in `LLMOS_PEER_HOST_ENGINE`."},
		{"LLMOS_PEER_PORT_NAME", withRoles, "A named port of a role's first task. `NAME` is the role's name and the port's name, as in `LLMOS_PEER_PORT_ENGINE_HTTP`."},
		{"LLMOS_PEER_HOSTS_NAME", withListedRole, "The comma-separated hosts of all tasks of a role, in index order."},
		{"LLMOS_PEER_ADDRS_NAME", withListedRole, "The comma-separated `HOST:PORT` addresses of a named port on all tasks of a role, in index order."},
		{"GLOO_SOCKET_IFNAME NCCL_SOCKET_IFNAME", "A network interface has the node's advertised address, or the interface is configured.",
			"The [network interface](frameworks.md#network-interface) through which other tasks reach the node."},
		{"NCCL_SOCKET_FAMILY", "NCCL would otherwise take an address of the wrong IP version.", "`AF_INET` or `AF_INET6`."},
		{"NCCL_RAS_ADDR", "The task has GPUs.",
			"The loopback address and port of NCCL's status service. Each attempt has its own address. To query the service, run `ncclras -h ${NCCL_RAS_ADDR%:*}` in the task."},
		{"NCCL_CONF_FILE", "The task has GPUs, and the job runs on several hosts.",
			"A file with [this host's `NCCL_HOSTID`](frameworks.md#nccl-and-ucx-between-jobs), followed by the contents of `~/.nccl.conf`."},
		{"LLMOS_NODE_VARIABLES", inEveryTask,
			"The variables that the node has set, each with a checksum of its value. `sbatch` and `srun` pass such a variable to other nodes only if the task has changed it."},
		{"NCCL_HOSTID", "The job runs on one host, or has services and does not use Ray.",
			"An ID that the tasks of one attempt on one node share. NCCL treats [other jobs on the node](frameworks.md#nccl-and-ucx-between-jobs) as separate hosts."},
		{"UCX_TLS", "The task does not run in Docker or Podman.",
			"The [transports that UCX may use](frameworks.md#nccl-and-ucx-between-jobs)."},
		{"VLLM_HOST_IP", "A network interface has the node's advertised address.",
			"The IP address at which the vLLM processes of other tasks reach the node."},
		{"LLMOS_SERVICE_URL_NAME", withServices, "The URL of one of the [job's services](../jobs/post-training.md#run-a-trainer-with-its-services), through a gateway. `NAME` is the service's name in uppercase."},
		{"LLMOS_SERVICE_ADDRS_NAME", withServices, "The comma-separated `HOST:PORT` addresses of the service's replicas. An address keeps working after its replica restarts."},
		{"LLMOS_SERVICE_KEY", withServices, "The API key for the URLs of the job's services."},
		{"LLMOS_API", "Always, unless the socket's path would be longer than 107 bytes.", "The path of the Unix socket that serves the [task API](../jobs/task-api.md)."},
	},
	"files": {
		{"LLMOS_TASK_DIR", inEveryTask, "The task's private directory on the node."},
		{"LLMOS_JOB_DIR", "The agent runs with `--shared-dir`.", "The job's directory on the shared filesystem. All tasks and attempts of the job use the same directory."},
		{"LLMOS_ENV", inBuiltEnv, "The directory of the [built environment](../jobs/dependencies.md). Its `bin` directory is first in `PATH`, and `VIRTUAL_ENV` has the same value."},
		{"UV_PROJECT_ENVIRONMENT UV_NO_SYNC", inBuiltEnv, "Settings that make `uv run` use the built environment. uv installs packages only for a command that [requests other extras or groups](../jobs/dependencies.md#extras-and-dependency-groups)."},
		{"LLMOS_INPUTS", "The role has `inputs`.",
			"The directory with the task's [inputs](data.md#inputs), usually `/run/llmos/task/inputs`."},
		{"LLMOS_VOLUME_NAME", "The role has `volumes`.",
			"The directory of the [volume](../jobs/volumes.md) `NAME`. Write the name in upper case, with `_` for `-`."},
		{"LLMOS_WEIGHTS", withWeights, "The directory with the [weights that the replica serves](../jobs/post-training.md#serve-weights-that-follow-training)."},
		{"LLMOS_WEIGHTS_VERSION", withWeights, "The version of the weights with which the replica starts."},
		{"LLMOS_SECRETS", "The role has `secrets`.", "The directory that contains one file for each [secret](../jobs/secrets.md)."},
		{"LLMOS_PROGRAM", inEveryTask, "The path of the `llmos` binary."},
		{"LLMOS_ATTEMPT_KEY_FILE", inEveryTask, "The path of a file with a secret key that all tasks of the attempt share. The ranks use the key to authenticate each other."},
		{"LLMOS_CHECKPOINT_DIR", "The job sets `checkpoint`.", "The directory in which the task must save its [checkpoints](../jobs/checkpoints.md)."},
		{"LLMOS_CHECKPOINT_SECONDS", "The job sets `checkpoint.memory`.", "The requested interval between in-memory checkpoints, in seconds."},
		{"LLMOS_RESUME", "The task resumes from a checkpoint that llmos stores.", "The local path of the checkpoint to load."},
		{"LLMOS_RESUME_MODEL", "The checkpoint is from a job with `checkpoint.path`, and has one model.", "The path of the [checkpoint's model](../jobs/post-training.md#select-the-model)."},
		{"LLMOS_RESUME_STEP", whenResuming, "The training step of the checkpoint in `LLMOS_RESUME`."},
		{"LLMOS_RESUME_RANK", whenResuming, "The rank that saved the checkpoint in `LLMOS_RESUME`."},
		{"LLMOS_RESUME_WORLD_SIZE", whenResuming, "The number of tasks that the job had when the checkpoint was saved, without auxiliary tasks."},
	},
	"gpus": {
		{"LLMOS_DEVICES", inEveryTask, "The comma-separated IDs of the task's GPUs. The ID of an NVIDIA GPU is its UUID. The value is empty in a task without GPUs."},
		{"CUDA_VISIBLE_DEVICES", "Always, unless the task has only AMD GPUs.",
			"The task's NVIDIA GPUs as numeric indices, or as UUIDs for MIG instances and with CUDA MPS. The task's first GPU is always `cuda:0`. The value is empty in a task without NVIDIA GPUs."},
		{"CUDA_DEVICE_ORDER", "The task has NVIDIA GPUs.", "`PCI_BUS_ID`. If the job sets a different value, `CUDA_VISIBLE_DEVICES` contains UUIDs."},
		{"NVIDIA_VISIBLE_DEVICES",
			"The task runs an image without Apptainer, and has no NVIDIA GPUs or gets them through the Container Device Interface (CDI).",
			"`void`, which stops the NVIDIA container runtime from adding other GPUs."},
		{"CUDA_MPS_PIPE_DIRECTORY", "The node runs [CUDA MPS](../jobs/environment.md#cuda-mps), and the task uses MPS or is a GPU task that runs as root.",
			"The pipe directory of the node's MPS daemon. A root task that may not use the node's daemon gets a private directory instead."},
		{"CUDA_MPS_PINNED_DEVICE_MEM_LIMIT", "The task uses MPS and has a GPU memory allocation.", "The GPU memory limit for each process of the task."},
		{"CUDA_MPS_ACTIVE_THREAD_PERCENTAGE", "The task uses MPS and has a fraction of a GPU.", "The task's share of the GPU's compute capacity, in percent."},
		{"ROCR_VISIBLE_DEVICES", "The node has AMD GPUs.", "The UUIDs of the task's AMD GPUs. If the task has a GPU partition or a GPU without a UUID, the value contains indices among the GPUs that the task can open. The value is empty in a task without AMD GPUs."},
		{"HIP_VISIBLE_DEVICES", "The task has AMD GPUs.", "The indices of the task's AMD GPUs, starting at 0."},
		{"ZE_AFFINITY_MASK", "The task has Intel GPUs.", "The indices of the task's Intel GPUs."},
		{"TPU_VISIBLE_CHIPS", "The task has Google TPUs.", "The indices of the task's TPU chips."},
		{"TPU_CHIPS_PER_HOST_BOUNDS TPU_HOST_BOUNDS", "The task has one, two or four TPU chips of a host that has more chips.",
			"The topology of the task's chips: `1,1,1` for one chip, `1,2,1` for two chips or `2,2,1` for four chips. The host bounds are `1,1,1`. llmos does not check that the chips are adjacent."},
		{"ALLOW_MULTIPLE_LIBTPU_LOAD", "The task has four TPU chips of a host that has more chips.", "`1`, so that libtpu does not lock the other chips of the host."},
	},
	"system": {
		{"PATH", "The task does not run in a container. A container uses the image's `PATH`.", inlineCode(taskconventions.DefaultPath) + ". If the job sets `PATH`, `${PATH}` in the job's value expands to the default."},
		{"HOME", inEveryTask, "A private directory of the task, or the Unix user's own home directory. See [Home directory](sandbox.md#home-directory)."},
		{"PWD", "The task has the [stable working directory](../jobs/environment.md#working-directory).", "The working directory."},
		{"HOSTNAME", "The task runs an image without Apptainer.", "The host name of the node."},
		{"USER", inEveryTask, "The name of the Unix user that runs the task."},
		{"LANG", inEveryTask, "`C.UTF-8`."},
		{"TMPDIR", inEveryTask, "A private temporary directory, which the attempt's tasks on a node share. In a container, the value is `/tmp`."},
		{"TERM", "Only in a command that `llmos exec` or `llmos shell` starts with a terminal.", "The value of `TERM` in your local terminal."},
		{"OMP_NUM_THREADS", "The task has GPUs or the job has several tasks. llmos sets the variable only for a task that requests at least one CPU core or shares its node with another task of the job. llmos does not set the variable if the framework is `ray`.",
			"The number of requested CPU cores, divided by the task's number of GPUs if the task has several GPUs. The minimum is 1."},
		{"PYTHONUNBUFFERED", inEveryTask, "`1`, so that Python output appears in the log immediately."},
		{"PYTHONPATH", "Always.", "The job's or the image's `PYTHONPATH`, followed by a directory with a `sitecustomize.py` that provides the Python SDK and configures multi-node JAX."},
		{"VIRTUAL_ENV VIRTUAL_ENV_PROMPT", "You submit the job from an [active virtual environment](../jobs/environment.md#python-environment).", "The values from your shell."},
		{"CONDA_PREFIX CONDA_DEFAULT_ENV PIXI_PROJECT_ROOT PIXI_PROJECT_MANIFEST PIXI_ENVIRONMENT_NAME", "You submit the job from an active conda or pixi environment.",
			"The values from your shell. llmos also copies the variables that the environment's activation scripts export."},
	},
	"caches": {
		{"XDG_CACHE_HOME", inEveryTask, "The cache directory. pip, uv and many other tools use this variable."},
		{"HF_HUB_CACHE", "The job sets none of `XDG_CACHE_HOME`, `HF_HOME` and `HUGGINGFACE_HUB_CACHE`.", "`huggingface/hub` in the cache directory."},
		{"HF_TOKEN_PATH", "The job sets neither `XDG_CACHE_HOME` nor `HF_HOME`.", "`.cache/huggingface/token` in `HOME`, which keeps your Hugging Face token out of the shared cache."},
		{"TORCH_HOME", withCacheXDG, "`torch` in the cache directory."},
		{"TORCH_EXTENSIONS_DIR", withCacheXDG, "A private directory of the task. PyTorch extensions are not cached, because a killed build leaves a lock file that blocks later builds."},
		{"TORCHINDUCTOR_CACHE_DIR", inEveryTask, "`inductor` in the cache directory."},
		{"TRITON_CACHE_DIR", "The job sets neither `TRITON_HOME` nor `TORCHINDUCTOR_CACHE_DIR`.", "`triton` in the cache directory."},
		{"VLLM_CACHE_ROOT", withCacheXDG, "`vllm` in the cache directory."},
		{"CUDA_CACHE_PATH", inEveryTask, "`cuda` in the cache directory."},
	},
	"pytorch": {
		{"GROUP_RANK GROUP_WORLD_SIZE", inEveryTask, "The same values as `RANK` and `WORLD_SIZE`."},
		{"ROLE_NAME ROLE_RANK", inEveryTask, "The same values as `LLMOS_ROLE` and `LLMOS_ROLE_INDEX`."},
		{"ROLE_WORLD_SIZE", "The job has one role or the task's role has a fixed size.", "The number of tasks in the task's role."},
		{"TORCHELASTIC_RUN_ID", inEveryTask, "The ID of the job."},
		{"TORCHELASTIC_RESTART_COUNT", inEveryTask, "The number of earlier attempts of the job."},
		{"TORCHELASTIC_USE_AGENT_STORE", inEveryTask, "`False`, so that rank 0 hosts the rendezvous store."},
		{"PET_NPROC_PER_NODE", inEveryTask, "The task's number of GPUs, or 1 in a task without GPUs."},
		{"PET_MAX_RESTARTS", inEveryTask, "`0`, because llmos restarts failed jobs itself."},
		{"PET_STANDALONE", "The job has one task.", "`1`, so that `torchrun` selects a free port."},
		{"PET_NNODES PET_NODE_RANK PET_MASTER_ADDR", inPyTorchGang, "The same values as `WORLD_SIZE`, `RANK` and `MASTER_ADDR`."},
		{"PET_RDZV_BACKEND", inPyTorchGang, "`static`."},
		{"PET_RDZV_ENDPOINT", inPyTorchGang, "The rendezvous address, `MASTER_ADDR:MASTER_PORT`."},
		{"PET_RDZV_ID", inPyTorchGang, "A rendezvous ID that consists of the job ID and the attempt number."},
	},
	"frameworks": {
		{"TF_CONFIG", "The framework is `tensorflow`.", "The TensorFlow cluster description in JSON: the addresses of the tasks by role, and this task's role and index."},
		{"JAX_COORDINATOR_ADDRESS", inJAX, "The coordinator's address, `MASTER_ADDR:MASTER_PORT`."},
		{"JAX_NUM_PROCESSES JAX_PROCESS_ID", inJAX, "The same values as `WORLD_SIZE` and `RANK`."},
		{"RAY_ADDRESS", inRay, "The `HOST:PORT` address of the head of the job's [Ray cluster](../jobs/ray.md). The job's command and Ray's actors do not receive `RANK`, `WORLD_SIZE`, `NODE_RANK`, `LOCAL_RANK`, `LOCAL_WORLD_SIZE`, `MASTER_ADDR`, `MASTER_PORT` and `PET_MASTER_PORT`."},
		{"RAY_API_SERVER_ADDRESS", "The framework is `ray`, and the task is rank 0.", "The URL of Ray's dashboard, which `ray job submit` uses."},
		{"RAY_AUTH_MODE", inRay, "`token`, so that Ray rejects clients that lack the attempt's token."},
		{"RAY_AUTH_TOKEN_PATH", inRay, "The path of a file that contains the attempt's Ray token."},
		{"RAY_USAGE_STATS_ENABLED", inRay, "`0`, which disables Ray's usage statistics."},
		{"DASHBOARD_METRIC_PORT AUTOSCALER_METRIC_PORT", "The framework is `ray`. Only Ray's processes receive the variables.", "The allocated ports on which Ray's head exports metrics."},
		{"LLMOS_MPI_PEERS", "The framework is `mpi`.", "The comma-separated `HOST:PORT` addresses of all tasks, in rank order."},
		{"OMPI_MCA_hwloc_base_binding_policy PRTE_MCA_hwloc_default_binding_policy", "The job has no framework, or the framework is `mpi`.", "`none`, so that Open MPI does not bind the ranks of different jobs to the same CPU core."},
		{"OMPI_ALLOW_RUN_AS_ROOT OMPI_ALLOW_RUN_AS_ROOT_CONFIRM PRTE_ALLOW_RUN_AS_ROOT PRTE_ALLOW_RUN_AS_ROOT_CONFIRM",
			"The task runs as root. In addition, the framework must be `mpi`, or the job must have no framework and run `mpirun` or `mpiexec` as its command.", "`1`, which allows Open MPI to run as root."},
		{"OMPI_MCA_plm_rsh_agent OMPI_MCA_plm_rsh_no_tree_spawn OMPI_MCA_orte_leave_session_attached PRTE_MCA_plm_ssh_agent PRTE_MCA_plm_ssh_no_tree_spawn PRTE_MCA_prte_leave_session_attached",
			"The framework is `mpi`.", "Settings that make `mpirun` start the other ranks through llmos instead of SSH."},
		{"OMPI_MCA_orte_fork_agent PRTE_MCA_odls_base_exec_agent", "The framework is `mpi`, and the command runs `mpirun` directly.", "A wrapper through which llmos records the exit code of each rank."},
		{"OMPI_MCA_orte_default_hostfile PRTE_MCA_prte_default_hostfile", "The framework is `mpi`, and the job has several tasks.", "The path of a host file that lists the job's tasks."},
		{"OMPI_MCA_coll_han_priority", "The framework is `mpi`.", "`0`, which disables the hierarchical collectives of Open MPI 5. The hierarchical collectives compute wrong results when tasks share a node."},
		{"OMPI_MCA_btl OMPI_MCA_btl_tcp_if_include OMPI_MCA_oob_tcp_if_include", "The framework is `mpi`, and all tasks have loopback addresses, as in `llmos dev`.", "Settings that make Open MPI use TCP on the loopback interface."},
	},
}

// jobVariables describes the variables that change the behavior of llmos when a job sets them.
var jobVariables = []envRow{
	{"UV_DEFAULT_INDEX UV_INDEX_URL UV_INDEX UV_EXTRA_INDEX_URL UV_FIND_LINKS UV_CONSTRAINT UV_BUILD_CONSTRAINT UV_INSECURE_HOST PIP_CONFIG_FILE", "",
		"llmos applies the setting when it installs the job's dependencies, [with either pip or uv](../jobs/dependencies.md#pip-and-uv-settings). The same holds for the `PIP_` variables, such as `PIP_INDEX_URL`."},
	{"BUILD_IGNORES_FOR_LLMOS", "", "A new value of a listed variable does not repeat a [build that runs a tool](builds.md#build-tools)."},
	{"OMP_PROC_BIND OMP_PLACES GOMP_CPU_AFFINITY KMP_AFFINITY", "", "llmos does not pin the task to the CPUs that are closest to the task's GPUs."},
	{"RAY_DEFAULT_OBJECT_STORE_MEMORY_PROPORTION", "", "In a [Ray job](../jobs/ray.md#resources), llmos gives this share of each task's memory to Ray's object store. The default is 0.3."},
	{"HF_HOME HUGGINGFACE_HUB_CACHE TRITON_HOME", "", "llmos does not redirect the variable's library (Hugging Face or Triton) to the [shared cache](#caches)."},
}

// programVariables describes the variables that llmos programs read directly, not through a flag.
var programVariables = []envRow{
	{"LLMOS_TOKEN", "CLI, Python SDK", "A user token that replaces saved credentials, for example in CI. You must also set `LLMOS_SERVER`. Servers and agents read the same variable as their join token."},
	{"LLMOS_SERVER", "CLI, Python SDK", "Comma-separated `HOST:PORT` server addresses that replace the addresses saved at login."},
	{"LLMOS_CLIENT_DIR", "CLI, Python SDK", "The directory that stores your credentials and contexts."},
	{"LLMOS_CONTEXT", "CLI, Python SDK", "The name or cluster ID of the context to use instead of the current context."},
	{"LLMOS_API", "CLI, Python SDK", "The task API socket. Inside a task, the CLI and the SDK use the socket if they find no other credentials."},
	{"LLMOS_PROGRAM", "Python SDK", "The path of the `llmos` binary. By default, the SDK searches `PATH`."},
	{"LLMOS_RECOVERY_KEY", "CLI", "The recovery key that decrypts a backup during [disaster recovery](../admin/recovery.md)."},
	{"XDG_CONFIG_HOME", "CLI, Python SDK", "If `LLMOS_CLIENT_DIR` is not set, credentials are stored in `$XDG_CONFIG_HOME/llmos`. The default is `~/.config/llmos` on Linux, `~/Library/Application Support/llmos` on macOS and `%APPDATA%\\llmos` on Windows."},
	{"XDG_DATA_HOME", "server, agent, `llmos dev`", "The default data directories of a user other than root are in `$XDG_DATA_HOME/llmos`. The default is `~/.local/share/llmos`."},
	{"HOME", "all", "The base of the default directories for credentials and data."},
	{"PATH VIRTUAL_ENV CONDA_PREFIX", "CLI", "The CLI detects your active Python environment from these variables and activates that environment in the job's tasks."},
	{"PYTHONPATH", "Python SDK", "`llmos.submit` and `llmos.map` pass your `PYTHONPATH` to the remote function."},
	{"OMPI_COMM_WORLD_RANK OMPI_COMM_WORLD_SIZE OMPI_COMM_WORLD_LOCAL_RANK OMPI_COMM_WORLD_LOCAL_SIZE", "Python SDK", "If `mpirun` starts several ranks inside a job's only task, the SDK reads the global and local ranks and sizes from these variables."},
	{"GIT_CONFIG_GLOBAL GIT_CONFIG_SYSTEM GIT_CONFIG_NOSYSTEM", "CLI", "As for git, these variables select the configuration that names your [global ignore file](../jobs/code.md#choose-the-files)."},
	{"NO_COLOR", "CLI", "Any non-empty value disables colored output."},
	{"TERM", "CLI", "The value `dumb` disables colored output."},
	{"DISPLAY WAYLAND_DISPLAY", "CLI", "On Linux, `llmos notebook` opens a browser only if one of these variables is set."},
	{"DOCKER_CONFIG REGISTRY_AUTH_FILE", "agent", "The locations of the node's [container registry credentials](../jobs/containers.md), as for Docker and Podman."},
	{"XDG_RUNTIME_DIR", "agent", "The agent searches this directory for Podman's registry credentials. An agent that cannot write to `/run` can also store task secrets in this directory."},
	{"AWS_ENDPOINT_URL_S3 AWS_ENDPOINT_URL", "agent", "The S3-compatible service for an `s3://` URL without the option `endpoint`. The first variable overrides the second. The default is Amazon S3."},
	{"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "agent", "The value `true` makes the agent ignore `AWS_ENDPOINT_URL_S3` and `AWS_ENDPOINT_URL`."},
	{"AWS_REGION AWS_DEFAULT_REGION", "agent", "The [S3 region](../jobs/data.md#s3-credentials-and-endpoints) for an `s3://` URL without the options `endpoint` and `region`. The first variable overrides the second."},
	{"AWS_SHARED_CREDENTIALS_FILE AWS_CONFIG_FILE", "agent", "The files that contain S3 credentials. The defaults are `~/.aws/credentials` and `~/.aws/config`."},
	{"AWS_EC2_METADATA_DISABLED", "agent", "The value `true` stops the agent from requesting S3 credentials from the EC2 metadata service. An agent that finds no credentials sends anonymous S3 requests, and searches again after 1 minute."},
	{"AWS_EC2_METADATA_SERVICE_ENDPOINT", "agent", "The URL of the EC2 metadata service. A request to the service times out after 2 seconds."},
	{"AWS_WEB_IDENTITY_TOKEN_FILE AWS_CONTAINER_CREDENTIALS_RELATIVE_URI AWS_CONTAINER_CREDENTIALS_FULL_URI", "agent", "If one of these variables is set, the agent uses that IAM role for S3 instead of the EC2 instance role, as the AWS SDKs do."},
	{"NCCL_IB_DISABLE NCCL_IB_HCA NCCL_NET", "NCCL", "llmos reads the values of the job and the node, to describe the job's [use of RDMA](frameworks.md#network-interface)."},
	{"GLOO_SOCKET_IFNAME NCCL_SOCKET_IFNAME NCCL_SOCKET_FAMILY VLLM_HOST_IP", "agent", "Overrides the [detected value](#network) in all tasks on this node."},
	{"CUDA_MPS_PIPE_DIRECTORY", "agent", "The pipe directory of the node's CUDA MPS daemon. The default is `/tmp/nvidia-mps`."},
	{"LD_LIBRARY_PATH", "agent", "Additional directories in which GPU detection and node tests search for the NVIDIA libraries."},
	{"NCCL_NET_PLUGIN NCCL_CONF_FILE", "host check", "On a host with EFA, the trial task of the [host check](nodes.md#host-check) reads these variables to select NCCL's network plugin. Set the variables with `--task-env`."},
	{"GOGC", "all", "The garbage collection target of the Go runtime. Setting this variable disables the garbage collector tuning of llmos."},
	{"NOTIFY_SOCKET", "server, agent", "The socket on which the process reports readiness to systemd. systemd sets this variable."},
	{"SLURM_JOB_ID PBS_JOBID LSB_JOBID", "agent", "If one of these variables is set, the agent [drains its node](nodes.md#agents-in-containers-and-slurm-jobs) before it exits. Slurm, PBS and LSF set these variables."},
	{"SLURM_CLUSTER_NAME SLURM_RESTART_COUNT SLURM_JOB_NUM_NODES SLURM_NODEID SLURMD_NODENAME SLURM_CPUS_ON_NODE SLURM_GPUS_ON_NODE SLURM_JOB_GPUS SLURM_GPUS_PER_TASK SLURM_MEM_PER_NODE SLURM_MEM_PER_CPU SLURM_MEM_PER_GPU", "CLI", "The allocation in which [`llmos slurm cluster`](../get-started/slurm-allocation.md) runs. Slurm sets these variables."},
	{"LLMOS_INIT_CHILD", "server, agent, gateway", "A daemon sets this variable for itself when it runs as process 1."},
	{"container KUBERNETES_SERVICE_HOST", "server, agent", "If either variable is set, the process assumes that it runs in a container when it checks whether its data directory was copied."},
	{"HF_ENDPOINT", "CLI, agent", "The [Hugging Face hub](../jobs/data.md#use-a-mirror) from which nodes import `hf://` URLs."},
	{"LLMOS_IMPORT_MIRRORS", "agent", "Comma-separated URLs of the servers on the cluster's hosts from which [members may import](data.md#address-restrictions-and-proxies)."},
}

// undocumentedNames lists the names that the scan finds but that the page omits.
var undocumentedNames = strings.Fields(strings.Join([]string{
	// Words in the output of squeue, and variables that llmos removes before it runs a Slurm command.
	"BOOT_FAIL NODE_FAIL NOT_SET OUT_OF_MEMORY REQUEUE_HOLD SPECIAL_EXIT SLURM_CLUSTERS SLURM_CPUS_PER_TASK SLURM_DISTRIBUTION SLURM_EXACT",
	"SLURM_GPU_BIND SLURM_LABELIO SLURM_NPROCS SLURM_NTASKS SLURM_STDOUTMODE SLURM_TRES_BIND SLURM_TRES_PER_TASK SRUN_CPUS_PER_TASK SRUN_OUTPUT",
	"AF_INET AF_INET6", // values of NCCL_SOCKET_FAMILY
	// Enum values in the responses of the task API.
	"ERROR_KIND_CONFLICT ERROR_KIND_OUTDATED LEFT_OUT_REASON_LATE LEFT_OUT_REASON_NOT_FINITE LEFT_OUT_REASON_OTHER_WEIGHTS",
	// Variables that one llmos process passes to another.
	"LLMOS_PORT_SLURM LLMOS_SLURM_BIN LLMOS_SLURM_JOB LLMOS_SLURM_LOGIN",
	"LLMOS_RAY_NODE LLMOS_MPI_STATE LLMOS_MPI_OUT GOMAXPROCS CUDA_CACHE_DISABLE FUNCTION_CALL BUILD_OPTIONS_FOR_LLMOS DEPENDENCIES_FOR_LLMOS",
	// The name of a secret, and GGUF quantizations.
	"HF_TOKEN Q4_K_M Q8_0",
	// Inference engines read these variables; see docs/serving/engines.md.
	"LLAMA_API_KEY VLLM_API_KEY VLLM_SERVER_DEV_MODE",
	// Settings of the installers that build an environment.
	"PIP_DISABLE_PIP_VERSION_CHECK PIP_REQUIRE_HASHES PIP_ROOT_USER_ACTION HTTP_PROXY HTTPS_PROXY SSL_CERT_FILE SSL_CLIENT_CERT PDM_BUILD_SCM_VERSION",
	"UV_CACHE_DIR UV_HTTP_RETRIES UV_HTTP_TIMEOUT UV_INDEX_STRATEGY UV_LINK_MODE UV_NATIVE_TLS UV_NO_CACHE UV_NO_PROGRESS UV_PRERELEASE UV_PROJECT",
	"UV_PYTHON_INSTALL_DIR UV_REQUIRE_HASHES UV_SYSTEM_CERTS",
	// Settings of compilers, which are part of an environment's cache key.
	"CUDA_HOME FORCE_CUDA PYTORCH_ROCM_ARCH TORCH_CUDA_ARCH_LIST VLLM_TARGET_DEVICE VLLM_USE_PRECOMPILED",
	"C_INCLUDE_PATH CPLUS_INCLUDE_PATH COMPILER_PATH GCC_EXEC_PREFIX LD_RUN_PATH NVCC_CCBIN",
	"CUDA_PATH LIBRARY_PATH NVCC_APPEND_FLAGS NVCC_PREPEND_FLAGS PKG_CONFIG_PATH ROCM_HOME ROCM_PATH",
	// Variables that the CLI removes when it runs git.
	"GIT_ALTERNATE_OBJECT_DIRECTORIES GIT_COMMON_DIR GIT_CONFIG GIT_DIR GIT_GLOB_PATHSPECS GIT_GRAFT_FILE GIT_ICASE_PATHSPECS GIT_IMPLICIT_WORK_TREE GIT_INDEX_FILE",
	"GIT_LITERAL_PATHSPECS GIT_NAMESPACE GIT_NOGLOB_PATHSPECS GIT_OBJECT_DIRECTORY GIT_PREFIX GIT_QUARANTINE_PATH GIT_SHALLOW_FILE GIT_WORK_TREE",
	// Suffixes of the variables that configure Apptainer.
	"PREPEND_PATH APPEND_PATH DOCKER_USERNAME DOCKER_PASSWORD",
	// An instance of LLMOS_PORT_NAME.
	"LLMOS_PORT_MPI",
	// Strings that are not environment variables.
	"PRETTY_NAME ID VERSION_ID PCI_CLASS PCI_ID PCI_SLOT_NAME NVML_SUCCESS SW_MNG SIF_MAGIC SYSLOG_IDENTIFIER F8_E4M3 F8_E5M2 READY STOPPING",
	"JOB_KIND_SERVICE JOB_STATE_CANCELLED JOB_STATE_SCHEDULED JOB_STATE_SUCCEEDED PCI_BUS_ID",
}, " "))

var (
	// envLiteral matches a string that is probably a variable's name or an assignment to a variable.
	envLiteral    = regexp.MustCompile(`^([A-Z][A-Z0-9]*(?:_[A-Za-z0-9]+)+)$|^([A-Z][A-Z0-9]+(?:_[A-Za-z0-9]+)*)=`)
	envFunction   = regexp.MustCompile(`^(set|env|[gG]etenv|[lL]ookupEnv)$`)
	pythonEnvName = regexp.MustCompile(`"([A-Z][A-Z0-9]*(?:_[A-Z0-9]+)+)"|(?:environ|env)(?:\.get\(|\.pop\(|\[|, )["']([A-Z]+)["']`)
)

// goEnvNames returns the names of the environment variables that the Go code in paths mentions.
func goEnvNames(t *testing.T, paths ...string) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	inspectSource(t, func(file string, n ast.Node) {
		// Slurm's manual describes the variables and the words that these packages reproduce.
		isSlurm := slices.Contains([]string{"proto/slurm", "agent/slurmnode", "cmd/llmos/slurmcli"}, path.Dir(file))
		switch n := n.(type) {
		case *ast.BasicLit:
			if match := envLiteral.FindStringSubmatch(stringLiteral(n)); match != nil && (!isSlurm || strings.HasPrefix(match[1]+match[2], taskconventions.EnvPrefix)) {
				names[match[1]+match[2]] = true
			}
		case *ast.CallExpr:
			if len(n.Args) > 0 && envFunction.MatchString(identifierName(n.Fun)) && stringLiteral(n.Args[0]) != "" {
				names[stringLiteral(n.Args[0])] = true
			}
		case *ast.ValueSpec:
			if name := n.Names[0].Name; name == "perAttemptEnvPrefixes" || name == "conventionalEnvVars" {
				n.Values = nil // these lists repeat names, which would hide the removal of a variable
			}
			if len(n.Values) == 1 && strings.HasSuffix(n.Names[0].Name, "EnvVar") && stringLiteral(n.Values[0]) != "" {
				names[stringLiteral(n.Values[0])] = true
			}
		case *ast.BinaryExpr:
			if suffix := stringLiteral(n.Y); identifierName(n.X) == "EnvPrefix" {
				if strings.HasSuffix(suffix, "_") {
					suffix += "NAME"
				}
				names[taskconventions.EnvPrefix+suffix] = true
			}
		}
	}, paths...)
	return names
}

// pythonEnvNames returns the names of the environment variables that the Python SDK mentions.
func pythonEnvNames(t *testing.T) map[string]bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(repositoryRoot, "agent/sdk/python/src/llmos/*.py"))
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range pythonEnvName.FindAllStringSubmatch(string(text), -1) {
			names[match[1]+match[2]] = true
		}
	}
	return names
}

// flagVariables returns the environment variables that set the default value of a flag.
func flagVariables() map[string]bool {
	bound := map[string]bool{}
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if match := envSuffix.FindStringSubmatch(f.Usage); match != nil {
				bound[match[1]] = true
			}
		})
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit(cli.CommandTree())
	return bound
}

func envNames(rows ...[]envRow) map[string]bool {
	names := map[string]bool{}
	for _, row := range slices.Concat(rows...) {
		for name := range strings.FieldsSeq(row.names) {
			names[name] = true
		}
	}
	return names
}

func TestEveryEnvironmentVariableIsDescribed(t *testing.T) {
	inTasks := envNames(append(slices.Collect(maps.Values(taskVariables)), jobVariables)...)
	described := envNames(programVariables, hookVariables, poolVariables, []envRow{{names: strings.Join(undocumentedNames, " ")}})
	maps.Copy(described, inTasks)
	inCode := goEnvNames(t, "agent", "cmd", "proto", "server", "transport")
	maps.Copy(inCode, pythonEnvNames(t))
	for name := range flagVariables() { // the flag's help is the description
		inCode[name], described[name] = true, true
	}
	checkEveryItemIsDescribed(t, "environment variable", inCode, described)

	// Programs also read some variables of a task, so check the code that sets them separately.
	for _, name := range missingKeys(inTasks, goEnvNames(t, "agent/taskenv")) {
		if !slices.Contains(undocumentedNames, name) {
			t.Errorf("agent/taskenv uses %s, but taskVariables does not describe it", name)
		}
	}
	for _, name := range missingKeys(goEnvNames(t, "agent", "proto/taskconventions", "cmd/llmos/submit"), inTasks) {
		t.Errorf("tasks no longer receive %s; delete it from taskVariables", name)
	}
}

func TestEnvironmentReferenceIsUpToDate(t *testing.T) {
	const page = "environment.md"
	var reserved []string
	for region, variables := range taskVariables {
		var rows [][]string
		for _, v := range variables {
			rows = append(rows, []string{codeList(strings.Fields(v.names)), v.description, v.when})
		}
		checkGeneratedRegion(t, page, region, markdownTable([]string{"Variable", "Value", "Set when"}, rows))
		for name := range envNames(variables) {
			if taskconventions.IsReservedEnv(name) && !strings.HasPrefix(name, taskconventions.EnvPrefix) {
				reserved = append(reserved, name)
			}
		}
	}
	slices.Sort(reserved)
	checkGeneratedRegion(t, page, "reserved", "All names that start with "+inlineCode(taskconventions.EnvPrefix)+" are reserved. These names are also reserved:\n"+codeList(reserved)+".")

	var rows [][]string
	for _, v := range jobVariables {
		rows = append(rows, []string{codeList(strings.Fields(v.names)), v.description})
	}
	checkGeneratedRegion(t, page, "job settings", markdownTable([]string{"Variable", "Effect if the job sets the variable"}, rows))

	rows = nil
	for _, v := range programVariables {
		rows = append(rows, []string{codeList(strings.Fields(v.names)), v.when, v.description})
	}
	checkGeneratedRegion(t, page, "programs", markdownTable([]string{"Variable", "Read by", "Description"}, rows))

	names := slices.Sorted(maps.Keys(flagVariables()))
	checkGeneratedRegion(t, page, "flags", codeList(names))
}
