package fields

import "slices"

// JobFile is the type of a job or service file. A file with one role can have the role's fields at
// the top level.
var JobFile = mapping(slices.Concat(General, Scheduling, Placement, Failures, Role)...)

// General lists the top-level fields that identify a job and define its structure.
var General = []Field{
	{"name", text, "derived from the file name", "train",
		"The name of the job. A name has lowercase letters, digits and `-`, and starts with a letter. Two unfinished jobs in one queue cannot have the same name."},
	{"kind", enum("batch", "service"), "`batch`, or `service` if the file has a `service` field", "service",
		"A `batch` job runs until its command exits. A `service` keeps running and handles requests."},
	{"queue", text, "`default`", "vision/detection",
		"The queue that the job is submitted to. The queue determines the job's quota and which users can see the job."},
	{"labels", mapOf(scalar), "none", "{team: nlp}",
		"Key-value metadata that is stored with the job. Job labels do not affect scheduling."},
	{"framework", enum("pytorch", "tensorflow", "jax", "mpi", "ray", "none"), "detected from the command", "pytorch",
		"The distributed training framework. llmos sets the environment variables that the framework's processes use to find each other. `ray` starts a [Ray cluster](../jobs/ray.md), and is never detected. `none` disables detection."},
	{"shared", boolean, "`false`", "true",
		"If `true`, all members of the job's queue can open shells in the job's tasks, forward ports and read the job's environment variables."},
	{"notify", anyOf(text, notify), "none", "team",
		"Sends the job's events to one of your notification destinations. A string is short for `notify.destination`."},
	{"may", oneOrList(enum("submit", "manage")), "none", "[submit]",
		"Extra permissions for the job's tasks. `submit` lets a task submit more jobs to the same queue without logging in. `manage` also lets a task list, stop, update, signal and enter the owner's other jobs with that queue and Unix account, and pass the permission on."},
	{"roles", listOf(mapping(append([]Field{roleName, roleFramework}, Role...)...)), "one role, defined by the top-level fields", "[{name: trainer, command: ./train.sh}, {name: ps, command: ./ps.sh}]",
		"The roles of a job that runs several different commands. Each entry has a `name` and the role fields. All roles start together."},
	{"service", anyOf(span, service), "none", "{replicas: 2}",
		"Makes the job a service. A number or a range is short for `service.replicas`."},
	{"services", listOf(mapOf(Type{Name: "any"})), "none", "[{name: rollout, service: 2, command: ./engine.sh}]",
		"[Services that belong to the job](../jobs/post-training.md#run-a-trainer-with-its-services). Each entry has a `name`, and can have `service`, `roles`, `framework`, `retries`, `lost_after` and the role fields."},
}

var roleName = Field{"name", text, "`worker` if the job has only one role", "trainer", "The name of the role, which must be unique within the job."}

var roleFramework = Field{"framework", enum("pytorch", "tensorflow", "jax", "mpi", "ray", "none"), "detected from the command", "pytorch",
	"The framework that the role trains with. If only some roles train, `RANK` and `WORLD_SIZE` count only the tasks of those roles. `none` excludes the role from training."}

// Scheduling lists the top-level fields that control when and for how long a job runs.
var Scheduling = []Field{
	{"priority", priority, "`normal`", "high",
		"The scheduling priority, from 0 to 100. Jobs with a higher priority start first and can preempt jobs with a lower priority. `low` is 25, `normal` is 50, `high` is 75 and `urgent` is 90."},
	{"preemptible", boolean, "`true`", "false",
		"If `false`, the scheduler never stops this job to start another job. A job that is not preemptible cannot borrow quota from other queues."},
	{"min_run", duration, "the setting `scheduler.min_run`", "10m", "How long the job runs before the scheduler may preempt the job."},
	{"time_limit", duration, "no limit", "6h", "The maximum run time of one attempt. If an attempt runs longer, llmos stops the tasks and the job fails. The same limit applies separately to an image pull."},
	{"warn_before", duration, "no warning", "5m", "How long before `time_limit` the tasks receive `warn_signal`, so that they can save their work. Only processes that handle the signal receive it."},
	{"warn_signal", text, "`SIGUSR1`", "SIGUSR2", "The signal for `warn_before`."},
	{"hold", boolean, "`false`", "true", "If `true`, the job does not start until you run `llmos update JOB --release`."},
	{"start_after", text, "none", "2026-12-01T08:00Z", "The earliest time at which the job starts. The timestamp must include a time zone."},
	{"singleton", boolean, "`false`", "true", "If `true`, the job waits until your earlier jobs with the same name in the same queue have finished. Omit `name`, because an explicit name must be unique."},
	{"requeue", boolean, "`true`", "false", "If `false`, a job that has started fails instead of starting again after a preemption, a drain or a node failure. The job cannot be requeued with `llmos update` either."},
	{"expected", duration, "none", "4h", "Your estimate of the run time. The scheduler uses the estimate for backfill. A job that runs longer is not stopped."},
	{"deadline", named("timestamp", text), "none", "2030-12-01T08:00Z",
		"The time by which the job should finish. A job that is about to miss its deadline starts before your other jobs of the same priority. A missed deadline does not stop the job."},
	{"reservation", text, "none", "friday", "Runs the job on the nodes of a reservation that an operator created with `llmos reserve`. A reservation for another queue requires the member role on that queue."},
	{"after", oneOrList(anyOf(scalar, dependency)), "none", "[prepare, {job: check, on: any}]",
		"The jobs that this job depends on. The job stays pending until every dependency is satisfied. A plain job name means that the named job must succeed."},
	{"array", named("integer, index list or mapping", anyOf(arrayIndices, array)), "none", "100",
		"Makes the job an array job, which runs once for each index. `100` means the indices 0 to 99. An index list uses Slurm's syntax, such as `1-5,8,10-20:2%4`."},
	{"sweep", sweep, "none", "{grid: {lr: [1e-3, 1e-4]}}",
		"Makes the job a sweep: an array job with named parameters. A run receives the parameter `lr` in the environment variable `LLMOS_PARAM_LR`. The sweep runs every combination of a random sample, a row and the grid values."},
	{"cron", anyOf(text, cron), "none", `"0 3 * * *"`,
		"Runs the job on a schedule. A string is short for `cron.schedule`. A cron job cannot use `after`, `array`, `deadline` or `resume`."},
}

var dependency = mapping(
	Field{"job", scalar, Required, "prepare", "The name, ID or number of the job to wait for."},
	Field{"on", enum("ok", "any", "failed", "each", "started"), "`ok`", "any",
		"The result to wait for: success (`ok`), any result (`any`) or failure (`failed`). With `each`, every index of an array job waits for the same index of the other array job to succeed. With `started`, the job waits only until the other job has started. An array job has started when each of its indices has started or finished."},
)

var arrayIndices = named("index list", anyOf(textOrNumber("string"), listOf(scalar)))

var array = mapping(
	Field{"count", integer, "none", "100", "The number of indices, which start at 0. Set either `count` or `indices`."},
	Field{"indices", arrayIndices, "none", "[1-5, 8, 10-20:2]", "The indices to run. `10-20:2` means every second index from 10 to 20."},
	Field{"parallel", integer, "no limit", "4", "The maximum number of indices that run at the same time."},
)

var sweep = mapping(
	Field{"grid", mapOf(oneOrList(scalar)), "none", "{lr: [1e-3, 1e-4], layers: [2, 4]}", "The values of each parameter. The sweep runs every combination. A value keeps its literal text."},
	Field{"random", mapOf(anyOf(scalar, listOf(scalar), distribution)), "none", "{activation: [relu, gelu]}", "The parameters to sample. Each parameter has a list of choices or one range."},
	Field{"samples", integer, "none", "20", "The number of random samples. `random` requires this field."},
	Field{"seed", integer, "`0`", "7", "The seed of the random samples. The same seed gives the same values."},
	Field{"file", text, "none", "runs.csv", "A CSV file with a header of parameter names and one row for each run. The path is relative to the job file. The HTTP API rejects this field."},
	Field{"runs", listOf(mapOf(scalar)), "none", "[{lr: 1e-3, layers: 2}, {lr: 1e-4, layers: 8}]", "The rows of the sweep, as an alternative to `file`."},
	Field{"metric", text, "a validation loss, else the loss, else the first metric", "accuracy", "The reported metric by which `llmos runs` ranks the runs."},
	Field{"goal", enum("min", "max"), "derived from the metric's name", "max", "Whether lower (`min`) or higher (`max`) values of the metric are better."},
	Field{"stored_model", enum("last", "best"), "`best` for a Trainer with `load_best_model_at_end`, else `last`", "best", "Whether each run stores its final model (`last`) or the model with its best value (`best`). The sweep selects its output by the value of that model."},
	Field{"parallel", integer, "no limit", "4", "The maximum number of runs that run at the same time."},
)

var bounds = listOf(textOrNumber("number"))

var distribution = mapping(
	Field{"uniform", bounds, "none", "[0, 0.5]", "The bounds of a real number with a uniform distribution."},
	Field{"log_uniform", bounds, "none", "[1e-5, 1e-2]", "The bounds of a positive real number whose logarithm has a uniform distribution."},
	Field{"integer", bounds, "none", "[2, 8]", "The bounds of an integer. The range includes both bounds."},
)

var notify = mapping(
	Field{"destination", text, Required, "team", "The name of a destination that you created with `llmos notify add`."},
	Field{"events", oneOrList(enum("finished", "failed", "preempted", "stalled", "diverged", "idle", "crashing")), "`finished`", "[failed, stalled]",
		"The events to send. `finished` covers every end of the job, including a failure. `finished` and `failed` also cover `crashing`."},
)

var cron = mapping(
	Field{"schedule", text, Required, `"30 2 * * mon-fri"`, "A cron expression with five fields, a shortcut such as `@daily`, or an interval such as `@every 6h`."},
	Field{"time_zone", text, "`UTC`", "Europe/Berlin", "The IANA time zone of the schedule."},
	Field{"overlap", enum("skip", "allow", "replace"), "`skip`", "replace",
		"The action when a run is due while the previous run is unfinished. `skip` omits the new run, `allow` runs both, and `replace` stops the previous run."},
)

// Placement lists the top-level fields that constrain on which nodes a job runs.
var Placement = []Field{
	{"where", text, "any node", "gpu_model in (A100-80GB, H100-80GB) and not rack = r7",
		"A condition that selects the eligible nodes. The condition can test node labels, `node`, `gpu_model`, `cpu_model`, `os` and `task_platform`. The operators are `=`, `!=`, `in`, `not in`, `exists`, `and`, `or` and `not`."},
	{"within", text, "none", "rack", "Places all tasks on nodes that have the same value of this node label. `node` places all tasks on one node."},
	{"prefer_within", text, "none", "rack", "A node label, such as `rack`. llmos tries to place all tasks on nodes that have the same value for the label, and starts the job on other nodes if the tasks do not fit."},
	{"spread", text, "none", "rack", "Spreads the tasks of each role evenly across the values of this node label. `node` spreads the tasks across nodes."},
	{"spread_skew", integer, "`1`", "2", "With `spread`, the largest allowed difference in task count between two values of the label."},
	{"one_per_node", boolean, "`false`", "true", "If `true`, no two tasks of the job share a node."},
	{"whole_node", boolean, "`false`", "true", "If `true`, each task gets all CPUs, memory and GPUs of a node. A task takes any idle node that fits its `resources`, and llmos prefers small nodes. Quotas and usage count the whole node. For a service, an elastic job, or a job with `services` or `on_failure: replace`, llmos selects one node size at submission. Only tasks that request no resources can share such a node."},
	{"near", oneOrList(text), "none", "[cache]", "Affinity: the job runs only on the nodes where the named jobs are running."},
	{"apart", oneOrList(text), "none", "[noisy]", "Anti-affinity: the job is never placed on a node where any of the named jobs is running."},
}

// Failures lists the top-level fields for retries, checkpoints and failure detection.
var Failures = []Field{
	{"retries", integer, "`0`", "3",
		"How many times llmos restarts the job after a task fails. A restart after preemption or a node failure does not count as a retry."},
	{"checkpoint", anyOf(duration, checkpoint), "none", "{path: out, keep: 3}",
		"Stores the checkpoints that the job writes, and restores the latest checkpoint when the job restarts. `{}` selects the defaults. A plain duration is short for `checkpoint.every`, which alone does not store checkpoints."},
	{"resume", text, "none", "train-1@1200", "Starts the job from a checkpoint of another job, given as `JOB@STEP`. Omit `@STEP` to use that job's latest checkpoint. With the prefix `store:`, the checkpoint comes from the job's store. A job array names another job array with the same parameters, and each index resumes from its own latest checkpoint."},
	{"store", text, "the store of the queue", "s3://runs/llmos", "An S3 bucket or a shared directory that receives copies of the job's checkpoints and outputs. Only a cluster operator can set this field."},
	{"lost_after", duration, "`60s`", "5m", "How long a node can be unreachable before llmos restarts the job without that node."},
	{"repair", anyOf(duration, enum("none")), "`2m`", "5m",
		"How long the job keeps its resources on the surviving nodes while the scheduler looks for a replacement for a lost node. `none` releases the resources immediately."},
	{"hung_after", duration, "disabled", "10m", "Restarts a job that has reported training steps and then reports no new step for this long. The minimum is `10s`."},
	{"slow_after", duration, "disabled", "15m",
		"If one rank slows down the other ranks for this long, llmos moves the job off that rank's node after the next checkpoint. The minimum is `3m`."},
	{"stop_on_divergence", boolean, "`false`", "true", "Stops the job as soon as a loss that the job reports is NaN or infinite. The job fails, and is not retried."},
	{"act_on_auto_metrics", boolean, "`false`", "true", "Applies `hung_after`, `slow_after` and `stop_on_divergence` to the steps and losses that llmos reads from the output of a Hugging Face Trainer."},
	{"lease", enum("report", "act", "off"), "`report`", "act",
		"Fast detection of failed nodes, through heartbeats between the job's nodes. `act` replaces a failed node without waiting for `lost_after`. `report` only records what `act` would have done."},
	{"on_failure", enum("restart", "replace"), "`restart`", "replace",
		"The action when a rank fails. `restart` restarts all ranks. `replace` restarts only the failed rank, and requires a script that uses `llmos.restartable`."},
	{"spares", integer, "`0`", "1",
		"The number of standby tasks that are started in advance to replace a failed rank. Requires `on_failure: replace` and a job with one role."},
}

var checkpoint = mapping(
	Field{"path", text, "a private directory for each task", "out",
		"The directory to which the job writes checkpoints, relative to the working directory. With an `image`, the path can also be an absolute path in the container. Tasks find the path in `$LLMOS_CHECKPOINT_DIR`. The path can contain [variables](../jobs/checkpoints.md#checkpoints-of-arrays-and-sweeps)."},
	Field{"keep", integer, "`3`", "5", "The number of most recent checkpoints to keep."},
	Field{"copies", integer, "`2`", "3", "The number of nodes that store each checkpoint, including the node that wrote the checkpoint."},
	Field{"ranks", enum("first", "each"), "every rank that has saved before", "each",
		"The ranks that must save a step before the checkpoint is complete. With `first`, rank 0 saves for all ranks. With `each`, every rank saves its own shard."},
	Field{"restore", enum("all", "own"), "`all`; with `memory`, `own` if each rank's save is complete by itself", "own",
		"The files that a rank finds in `path` after a restart. With `all`, every rank gets the files of all ranks. With `own`, a rank gets only the files that it wrote, unless the number of ranks has changed."},
	Field{"every", duration, "unknown; `10m` with `memory`", "10m",
		"How often your script saves a checkpoint. The scheduler uses this value to estimate the work that a preemption would lose. With `checkpoint.memory`, `every` is the interval at which llmos writes a checkpoint to disk."},
	Field{"memory", duration, "disabled", "30s", "Keeps the checkpoint directory in memory, and copies a checkpoint to another node's memory at this interval."},
	Field{"restart", duration, "the setting `scheduler.restart`", "2m",
		"How long the job takes from a restart to its first training step. The scheduler uses this value to estimate the cost of a preemption."},
	Field{"model", anyOf(text, listOf(text)), "selected automatically", "step-*/actor",
		"The [model that services and evaluations use](../jobs/post-training.md#select-the-model), as up to 16 glob patterns relative to `path`."},
	Field{"each", anyOf(text, mapOf(Type{Name: "any"})), "none", "{command: python3 evaluate.py}",
		"A job to [submit for each checkpoint](../jobs/post-training.md#evaluate-every-checkpoint): the path of a job file, relative to this file, or the job's fields."},
)
