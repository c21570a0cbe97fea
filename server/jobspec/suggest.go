package jobspec

import (
	"slices"
	"strings"
)

// This file generates "did you mean" suggestions for unknown words in job files.

// maxEditDistance is the maximum edit distance between an unknown word and a suggestion.
const maxEditDistance = 2

// fieldSynonyms maps the field names of other systems to the equivalent llmos field, with an
// optional hint. An empty field means that there is no equivalent, which the hint explains.
var fieldSynonyms = []struct{ word, field, hint string }{
	{"replicas", "count", ""}, {"instances", "count", ""}, {"num_nodes", "count", ""}, {"workers", "count", ""},
	{"cmd", "command", ""}, {"run", "command", ""}, {"script", "command", ""}, {"entrypoint", "command", ""}, {"exec", "command", ""},
	{"environment", "env", ""}, {"envs", "env", ""}, {"vars", "env", ""},
	{"cwd", "workdir", ""}, {"working_dir", "workdir", ""}, {"working_directory", "workdir", ""},
	{"restarts", "retries", ""}, {"max_restarts", "retries", ""}, {"backoff_limit", "retries", ""},
	{"type", "kind", ""}, {"groups", "roles", ""}, {"tags", "labels", ""}, {"annotations", "labels", ""},
	{"cpus", "cpu", ""}, {"cores", "cpu", ""}, {"mem", "memory", ""}, {"ram", "memory", ""},
	{"gpu", "gpus", ""}, {"accelerators", "gpus", ""}, {"gpu_type", "gpu_model", ""}, {"vram", "gpu_memory", ""},
	{"kill_signal", "stop_signal", ""}, {"kill_timeout", "grace", ""}, {"grace_period", "grace", ""},
	{"timeout", "time_limit", ""}, {"walltime", "time_limit", ""}, {"max_run_time", "time_limit", ""}, {"time", "time_limit", ""},
	{"depends_on", "after", ""}, {"dependencies", "after", ""}, {"needs", "after", ""}, {"requires", "after", ""},
	{"schedule", "cron", ""}, {"crontab", "cron", ""}, {"replicas_min", "count", "use a range, such as count: 2..8"},
	{"node_selector", "where", ""}, {"constraints", "where", ""}, {"constraint", "where", ""}, {"selector", "where", ""},
	{"affinity", "near", ""}, {"anti_affinity", "apart", ""}, {"topology", "within", ""},
	{"partition", "queue", ""}, {"project", "queue", ""}, {"account", "queue", ""}, {"nice", "priority", ""},
	{"backend", "framework", ""}, {"launcher", "framework", ""},
	{"sweep", "array", ""}, {"eta", "expected", ""}, {"estimate", "expected", ""}, {"due", "deadline", ""},
	{"mig_profile", "mig", ""}, {"no_preempt", "preemptible", ""}, {"migrate", "preemptible", ""},
	{"container", "image", ""}, {"docker", "image", ""}, {"runtime", "driver", ""}, {"ephemeral_storage", "disk", ""}, {"pids_limit", "pids", ""},
	{"readiness", "ready", ""}, {"liveness", "live", ""}, {"start", "startup", ""}, {"readiness_probe", "ready", ""}, {"liveness_probe", "live", ""},
	{"healthcheck", "health", ""}, {"health_check", "health", ""}, {"probes", "health", ""}, {"period", "every", ""}, {"interval", "every", ""},
	{"retries", "failures", ""}, {"threshold", "failures", ""}, {"path", "http", ""}, {"http_get", "http", ""}, {"exec", "command", ""},
	{"model", "models", ""}, {"served_model_name", "models", ""}, {"autoscale", "scale", ""}, {"autoscaling", "scale", ""}, {"update", "rollout", ""},
	{"strategy", "rollout", ""}, {"max_surge", "surge", ""}, {"rollback", "keep", "to disable automatic rollback, set keep: true"},
	{"concurrent", "concurrency", ""}, {"max_batch", "concurrency", ""}, {"timeout", "request_time", ""}, {"body_size", "body", ""},
	{"min_replicas", "replicas", "use a range, such as replicas: 1..8"}, {"max_replicas", "replicas", "use a range, such as replicas: 1..8"}, {"termination_grace", "drain", ""},
	{"cooldown", "down_after", ""}, {"scale_to_zero", "sleep_after", "use a range that starts at 0, such as replicas: 0..4"},
	{"volumes", "mounts", ""}, {"volume", "mounts", ""}, {"binds", "mounts", ""}, {"arguments", "args", ""},
}

// SuggestField returns the entry of known that best matches word, by spelling or through
// fieldSynonyms. hint is the hint of the matching synonym, if any. Both results are empty if
// nothing is close.
func SuggestField(word string, known []string) (field, hint string) {
	best := maxEditDistance + 1
	try := func(candidate, replacement, hintText string) {
		if d := editDistance(word, candidate, best); d < best && d <= max(1, len(word)/3) {
			best, field, hint = d, replacement, hintText
		}
	}
	for _, k := range known {
		try(k, k, "")
	}
	for _, m := range fieldSynonyms {
		if m.field == "" || slices.Contains(known, m.field) {
			try(m.word, m.field, m.hint)
		}
	}
	return field, hint
}

// editDistance returns the number of insertions, deletions, substitutions and adjacent
// transpositions that turn a into b, capped at limit.
func editDistance(a, b string, limit int) int {
	if len(a)-len(b) >= limit || len(b)-len(a) >= limit {
		return limit
	}
	before, last, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range last {
		last[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row[0] = i
		for j := 1; j <= len(b); j++ {
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			row[j] = min(last[j]+1, row[j-1]+1, last[j-1]+cost)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				row[j] = min(row[j], before[j-2]+1)
			}
		}
		before, last, row = last, row, before
	}
	return min(last[len(b)], limit)
}

// suggestTimeZone returns the entry of zones that best matches word, or "" if none is close. The
// match ignores case, tolerates typos and also accepts a bare city name.
func suggestTimeZone(word string, zones []string) (zone string) {
	word = strings.ToLower(strings.ReplaceAll(word, " ", "_"))
	best := max(1, len(word)/4) + 1
	for _, name := range zones {
		whole := strings.ToLower(name)
		city := whole[strings.LastIndexByte(whole, '/')+1:]
		for _, known := range []string{whole, city} {
			if d := editDistance(word, known, best); d < best {
				best, zone = d, name
			}
		}
	}
	return zone
}
