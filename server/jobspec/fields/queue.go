package fields

// QueueFile is the type of a queue file.
var QueueFile = mapping(Field{"queues", listOf(mapping(Queue...)), Required, "[{name: vision}]", "The queues to create or update."})

// Queue lists the fields of one queue.
var Queue = []Field{
	{"name", text, Required, "vision", "The name of the queue. A name with slashes, such as `vision/detection`, defines a child of the queue `vision`."},
	{"children", Type{Name: "list", JSONTypes: []string{"array"}}, "none", "[{name: detection}]", "The child queues, which have the same fields as this queue."},
	{"weight", integer, "`1`", "3", "The fair-share weight, from 1 to 10,000. Sibling queues divide the capacity that no quota guarantees in proportion to their weights."},
	{"quota", mapOf(anyOf(amount, quota)), "none", "{gpu: 16, memory: 2Ti}",
		"The resources that are guaranteed to the queue. Each key is `gpu`, `gpu:MODEL`, `cpu` or `memory`. A plain amount is short for `nominal`. A resource that is not listed has no guarantee and no limit."},
	{"held", boolean, "`false`", "true", "If `true`, no new job starts in this queue or its child queues. Running jobs continue."},
	{"running_max", integer, "no limit", "20", "The maximum number of running jobs. `0` has the same effect as `held: true`."},
	{"pending_max", integer, "no limit", "1000", "The maximum number of pending jobs in this queue and its child queues together. When the queues have this many pending jobs, llmos rejects new submissions."},
	{"user_running_max", integer, "no limit", "4", "The maximum number of running jobs for each user, in this queue and its child queues together."},
	{"user_gpus_max", decimal, "no limit", "8", "The maximum number of GPUs that can be allocated to each user, in this queue and its child queues together."},
	{"priority_max", priority, "no limit, or `normal` for a top-level queue if `security.multi_team` is on", "high", "The highest priority that a job in this queue or its child queues can have."},
	{"run_as", listOf(scalar), "inherited from the parent queue", "[train, eval]",
		"The shared Unix accounts that jobs in this queue can select with the `user` field. A child queue can only shorten the list."},
	{"account", scalar, "inherited from the parent queue, otherwise none", "vision", "The Unix account that runs every task of this queue and its child queues."},
	{"isolated", boolean, "`false`", "true",
		"Gives each job a private `/tmp` and `/dev/shm`, and blocks connections between this queue's tasks and other queues' tasks on the same host. The setting includes child queues. If `security.multi_team` is on, every queue is isolated."},
	{"nested_containers", boolean, "`false`", "true",
		"Lets tasks run `apptainer exec` themselves, by allowing user namespaces, mounts and `/dev/fuse`. The setting includes child queues, and has no effect in an isolated queue. Only a cluster operator can set this field."},
	{"network", enum("all", "cluster", "none"), "inherited from the parent queue, otherwise `all`", "cluster",
		"The hosts that tasks can connect to: any host (`all`), the nodes of the cluster (`cluster`), or only the tasks of the same job, its services and its spares (`none`). A child queue can only be stricter than its parent."},
	{"store", scalar, "inherited from the parent queue, otherwise none", "s3://runs/llmos",
		"An S3 bucket or a shared directory that receives copies of the checkpoints and new artifact versions of this queue and its child queues. Only a cluster operator can set this field."},
	{"idle_gpus", idleGPUs, "inherited from the parent queue, otherwise none", "{warn_after: 30m, stop_after: 2h}",
		"Warns about or stops the jobs of this queue and its child queues whose GPUs all stay idle. Services are exempt. A child queue can only shorten the durations."},
	{"logs", logRetention, "the default of each field", "{keep: 30d}", "The retention of task logs."},
	{"requests", rateLimit, "no limit", "{per_min: 600}", "The rate limit for requests to all services in this queue and its child queues together."},
}

var amount = textOrNumber("amount")

var quota = mapping(
	Field{"nominal", amount, "`0`", "8", "The guaranteed amount of the resource."},
	Field{"borrow", named("amount, `any` or `none`", amount), "`any`", "4", "How much the queue can use above `nominal` by borrowing unused quota from its sibling queues."},
	Field{"lend", named("amount, `all` or `none`", amount), "`all`", "none", "How much of the queue's unused quota its sibling queues can borrow."},
)

var idleGPUs = mapping(
	Field{"warn_after", duration, "no warning", "30m", "The idle time after which the job gets a warning."},
	Field{"stop_after", duration, "no limit", "2h", "The idle time after which llmos stops the job. The job fails and is not retried."},
)

var logRetention = mapping(
	Field{"keep", duration, "`7d`", "30d", "How long llmos keeps a log after the log was written."},
	Field{"size", size, "`10Gi`", "20Gi", "The maximum total size of the queue's logs on each node, and in an external log store."},
)

var rateLimit = mapping(
	Field{"per_min", textOrNumber("count"), "no limit", "600", "The maximum number of requests per minute."},
	Field{"tokens_per_min", textOrNumber("count"), "no limit", "1M", "The maximum number of prompt and completion tokens per minute."},
)
