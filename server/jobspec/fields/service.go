package fields

var service = mapping(
	Field{"replicas", span, "`1`, or the current number in an update", "1..8",
		"The number of replicas. A range such as `1..8` enables autoscaling. A range that starts at 0 also lets the service scale to zero."},
	Field{"port", text, "`http`", "api", "The name of the port on which a replica accepts requests. llmos adds this name to the `ports` of the first role."},
	Field{"models", oneOrList(text), "the model in a vLLM command, otherwise the name of the service", "[chat, chat-large]",
		"The values of `model` in OpenAI requests that the gateway routes to this service."},
	Field{"engine", enum("vllm", "sglang", "llama.cpp", "tgi", "triton", "none"), "detected from the command", "none",
		"The inference engine. For a known engine, llmos sets defaults for the port flag, the readiness probe and the concurrency limit. `none` disables detection."},
	Field{"health", named("probe or mapping", anyOf(shortProbe, health)), "a TCP check, or the engine's health endpoint", "/health",
		"The health checks of a replica. A path, `tcp` or a command list is short for `service.health.ready`."},
	Field{"scale", scale, "the default of each field", "{outstanding: 8}", "The autoscaling targets. With several targets, the service follows the target that needs the most replicas."},
	Field{"rollout", rollout, "the default of each field", "{canary: 1}", "Controls how an update replaces the running replicas."},
	Field{"traffic", traffic, "the default of each field", "{concurrency: 16}", "Limits and routing for requests. Each gateway applies the limits separately."},
	Field{"drain", duration, "`5m`", "10m", "How long a replica can finish its current requests before llmos stops the replica during an update or a scale-down."},
	Field{"weights", anyOf(text, weights), "none", "{follow: train}",
		"Makes the replicas [serve the newest weights](../jobs/post-training.md#serve-weights-that-follow-training) of a job or an artifact. A name is short for `service.weights.follow`."},
)

var weights = mapping(
	Field{"follow", text, "the job that owns the service", "train", "The job or artifact to follow. With `NAME:TAG`, the service follows a tag of the artifact."},
	Field{"job", text, "none", "train", "Like `follow`, but names only a job."},
	Field{"artifact", text, "none", "policy:prod", "Like `follow`, but names only an artifact."},
	Field{"initial", text, "none", "base", "The path of an input that is served until the job saves weights. The input also supplies the files that a version lacks, such as the tokenizer."},
	Field{"update", enum("rolling", "together", "restart"), "`restart` if the replicas cannot reload; otherwise `together` for a service of a job, and `rolling` for any other", "together",
		"How the replicas change to a new version."},
	Field{"reload", text, "none", "/reload", "For a program other than vLLM and SGLang: the HTTP path to which llmos posts each version."},
)

var health = mapping(
	Field{"startup", probe, "the same check as `ready`", "/health",
		"The startup probe. The other probes begin after this probe has passed once. If the startup probe fails, llmos stops the replica."},
	Field{"ready", probe, "a TCP check, or the engine's health endpoint", "{http: /health, every: 10s}", "The readiness probe. A replica receives requests only while this probe passes."},
	Field{"live", probe, "none", "[./healthy.sh]", "The liveness probe. If this probe fails, llmos restarts the replica."},
)

var (
	shortProbe = anyOf(Type{Name: "path or `tcp`", JSONTypes: []string{"string"}, Pattern: `^(/.*|tcp)$`}, listOf(scalar))
	probe      = named("probe", anyOf(shortProbe, mapping(Probe...)))
)

// Probe lists the fields of a health check.
var Probe = []Field{
	{"http", text, "none", "/health", "Checks the replica with an HTTP GET request for this path. A status from 200 to 399 passes."},
	{"tcp", boolean, "`false`", "true", "Checks that the port accepts a TCP connection."},
	{"command", command, "none", "[./healthy.sh]", "Checks the replica by running this command inside the task. Exit code 0 passes."},
	{"port", text, "the value of `service.port`", "http", "The name of the port to check."},
	{"every", duration, "`5s`; `1s` for `startup`", "10s", "The interval between checks."},
	{"timeout", duration, "`2s`; `20s` for network checks of SGLang; `30s` for an HTTP readiness check of a ready replica", "5s", "The timeout of one check."},
	{"failures", integer, "`3`; `1800` for `startup`", "5", "The probe fails after this many consecutive failed checks."},
	{"successes", integer, "`1`", "2", "The probe passes after this many consecutive successful checks."},
}

var scale = mapping(
	Field{"outstanding", number, "`8` if no other target is set", "16", "The target number of concurrent requests for each replica."},
	Field{"queue_time", duration, "none", "2s", "The target for how long a request waits in the gateway for a free replica."},
	Field{"tokens_per_s", number, "none", "900", "The target number of generated tokens per second for each replica."},
	Field{"metric", text, "none", "vllm:num_requests_waiting", "The name of a Prometheus metric that the replicas export. The autoscaler keeps the metric near `target`."},
	Field{"target", number, "none", "4", "The target value of `metric`, averaged over the replicas."},
	Field{"up_every", duration, "`5s`", "30s", "The minimum interval between two scale-ups."},
	Field{"down_after", duration, "`5m`", "10m", "How long the load must stay low before the service scales down."},
	Field{"sleep_after", duration, "`15m`", "1h", "How long the service must receive no requests before scaling to zero. Applies only if the range in `replicas` starts at 0."},
	Field{"min_residence", duration, "`1m`", "10m", "How long a replica must have been ready before llmos can stop the idle replica to free capacity for another service."},
	Field{"ahead", duration, "the measured startup time of a replica", "2m", "How far ahead the autoscaler forecasts the load, so that new replicas are ready in time."},
)

var rollout = mapping(
	Field{"surge", integer, "`1`", "2", "The number of extra replicas that can run during an update."},
	Field{"canary", integer, "`0`", "1", "The number of new replicas that serve real requests as a trial before llmos replaces the other replicas."},
	Field{"canary_time", duration, "`1m`", "5m", "The duration of the canary trial."},
	Field{"errors", textOrNumber("percentage or fraction"), "`5%`", "2%", "llmos rolls the update back if the canaries' error rate exceeds the old replicas' error rate by more than this amount."},
	Field{"progress", duration, "`30m`", "1h", "llmos rolls the update back if a new replica is not ready within this time."},
	Field{"keep", boolean, "`false`", "true", "If `true`, llmos never rolls an update back automatically."},
)

var traffic = mapping(
	Field{"concurrency", integer, "the limit of a known engine, otherwise no limit", "16", "The maximum number of concurrent requests for each replica. When all replicas are at the concurrency limit, new requests wait in the gateway."},
	Field{"queue", integer, "`1000`; no limit for a known engine", "100", "The maximum number of requests that wait in the gateway. When the gateway's queue is full, the gateway rejects new requests."},
	Field{"queue_time", duration, "`1m`; `15m` if the service can scale to zero; `request_time` while a known engine is busy", "5m", "How long a request can wait in the gateway for a free replica."},
	Field{"request_time", duration, "`1h`", "10m", "The timeout of a request, until the end of the response."},
	Field{"body", size, "`64Mi`", "256Mi", "The maximum size of a request body."},
	Field{"hedge", duration, "disabled", "500ms",
		"If a response has not started after this time, the gateway also sends the request to a second replica. Applies only to model requests with the header `X-Llmos-Hedge: yes`."},
	Field{"affinity", Type{Name: "`prefix`, `cookie`, `client`, `header NAME`, `none`", JSONTypes: []string{"string"}, Pattern: `^(prefix|cookie|client|header [A-Za-z0-9-]+|none)$`},
		"`prefix` for a known engine, otherwise `none`", "cookie",
		"Routes related requests to the same replica. Requests are related by a common prompt prefix, a cookie, the client's IP address or the value of a header."},
)
