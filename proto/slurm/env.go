package slurm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
)

// Env holds environment variables by name.
type Env map[string]string

// ParseEnv converts NAME=VALUE entries. A later entry wins.
func ParseEnv(entries []string) Env {
	env := make(Env, len(entries))
	for _, entry := range entries {
		if name, value, ok := strings.Cut(entry, "="); ok {
			env[name] = value
		}
	}
	return env
}

// Entries returns the variables as sorted NAME=VALUE entries.
func (e Env) Entries() []string {
	entries := slices.Sorted(maps.Keys(e))
	for i, name := range entries {
		entries[i] = name + "=" + e[name]
	}
	return entries
}

// Lookup is like os.LookupEnv.
func (e Env) Lookup(name string) (string, bool) { value, ok := e[name]; return value, ok }

// Without returns a copy of e without the variables for whose names drop returns true.
func (e Env) Without(drop func(name string) bool) Env {
	kept := make(Env, len(e))
	for _, name := range slices.Sorted(maps.Keys(e)) {
		if !drop(name) {
			kept[name] = e[name]
		}
	}
	return kept
}

func (e Env) setNumber(n int, names ...string) {
	for _, name := range names {
		e[name] = strconv.Itoa(n)
	}
}

// Export returns the variables that --export selects from e. SLURM_ variables are always selected.
func (e Env) Export(option string) (Env, error) {
	items, err := splitExport(cmp.Or(option, "ALL"))
	if err != nil {
		return nil, err
	}
	all := ExportsAll(option)
	exported := e.Without(func(name string) bool { return !all && !strings.HasPrefix(name, "SLURM_") })
	maps.Copy(exported, e.selectNamed(items))
	return exported, nil
}

// ExportsAll reports whether a valid --export selects all variables.
func ExportsAll(option string) bool {
	items, _ := splitExport(cmp.Or(option, "ALL"))
	return slices.ContainsFunc(items, func(item string) bool { return strings.EqualFold(item, "ALL") })
}

// ExportNamed returns only the variables that --export lists by name. ALL selects no variable.
func (e Env) ExportNamed(option string) (Env, error) {
	items, err := splitExport(option)
	return e.selectNamed(items), err
}

// selectNamed returns the variables for items of the form NAME or NAME=VALUE.
func (e Env) selectNamed(items []string) Env {
	exported := Env{}
	for _, item := range items {
		if name, value, hasValue := strings.Cut(item, "="); hasValue {
			exported[name] = value
		} else if value, isSet := e[name]; isSet {
			exported[name] = value
		}
	}
	return exported
}

// splitExport splits at the commas that are outside quotes, and removes the quotes.
func splitExport(text string) (items []string, _ error) {
	var item []byte
	var quote byte
	for _, c := range []byte(text + ",") {
		switch {
		case quote != 0 && c == quote:
			quote = 0
		case quote == 0 && (c == '"' || c == '\'') && (len(item) == 0 || item[len(item)-1] == '='):
			quote = c
		case quote == 0 && c == ',':
			items, item = append(items, string(item)), item[:0]
		default:
			item = append(item, c)
		}
	}
	if quote != 0 {
		return nil, fmt.Errorf("the quote %c in --export is not closed", quote)
	}
	return items, nil
}

// optionVariables maps the options of a job to the variables that repeat them.
var optionVariables = [][2]string{
	{"account", "SLURM_JOB_ACCOUNT"}, {"cpus-per-gpu", "SLURM_CPUS_PER_GPU"}, {"cpus-per-task", "SLURM_CPUS_PER_TASK"}, {"dependency", "SLURM_JOB_DEPENDENCY"},
	{"distribution", "SLURM_DISTRIBUTION"}, {"gpu-bind", "SLURM_GPU_BIND"}, {"gpus", "SLURM_GPUS"}, {"gpus-per-node", "SLURM_GPUS_PER_NODE"},
	{"gpus-per-task", "SLURM_GPUS_PER_TASK"}, {"ntasks", "SLURM_NPROCS"}, {"ntasks", "SLURM_NTASKS"}, {"ntasks-per-gpu", "SLURM_NTASKS_PER_GPU"},
	{"ntasks-per-node", "SLURM_NTASKS_PER_NODE"}, {"reservation", "SLURM_JOB_RESERVATION"},
}

// IsAllocationVariable reports whether a variable describes the job or the step that a process runs
// in. A job that the process submits does not inherit such variables.
func IsAllocationVariable(name string) bool {
	rest, ok := strings.CutPrefix(name, "SLURM")
	return ok && slices.ContainsFunc([]string{"D_", "_ARRAY_", "_CPUS_", "_DISTRIBUTION", "_EXPORT_ENV", "_GPU", "_GTIDS", "_JOB", "_LABELIO", "_LAUNCH_NODE_", "_LOCALID", "_MEM_PER_", "_NNODES", "_NODE",
		"_NPROCS", "_NTASKS", "_OPEN_MODE", "_OVERCOMMIT", "_PROCID", "_RESTART_COUNT", "_SRUN_", "_STEP", "_SUBMIT_", "_TASK"}, func(prefix string) bool { return strings.HasPrefix(rest, prefix) })
}

// Partition returns the partition of a job with the given options in a queue.
func Partition(options map[string]string, queue string) string {
	return cmp.Or(options["partition"], queue)
}

// JobEnv returns the variables that identify a job. Every script and task of the job has them.
func JobEnv(job *pb.SlurmAllocation, hosts []string) Env {
	spec, number := job.Spec, strconv.FormatUint(job.Number, 10)
	var cpus []int
	for _, n := range job.Nodes {
		cpus = append(cpus, int(n.Cpus))
	}
	env := Env{"SLURM_JOB_ID": number, "SLURM_JOBID": number, "SLURM_JOB_NAME": spec.Options["job-name"], "SLURM_CLUSTER_NAME": job.Cluster,
		"SLURM_JOB_NODELIST": FoldHosts(hosts), "SLURM_NODELIST": FoldHosts(hosts), "SLURM_JOB_CPUS_PER_NODE": foldCounts(cpus),
		"SLURM_JOB_PARTITION": Partition(spec.Options, job.Queue), "SLURM_JOB_QOS": cmp.Or(spec.Options["qos"], "normal"),
		"SLURM_JOB_USER": spec.User, "SLURM_SUBMIT_DIR": spec.SubmitDir, "SLURM_SUBMIT_HOST": spec.SubmitHost}
	env.setNumber(len(hosts), "SLURM_JOB_NUM_NODES")
	env.setNumber(int(spec.Uid), "SLURM_JOB_UID")
	env.setNumber(int(spec.Gid), "SLURM_JOB_GID")
	if job.Restarts > 0 {
		env.setNumber(int(job.Restarts), "SLURM_RESTART_COUNT")
	}
	if all, err := indices.Parse(job.ArrayIndices); job.ArrayNumber != 0 && err == nil {
		env["SLURM_ARRAY_JOB_ID"] = strconv.FormatUint(job.ArrayNumber, 10)
		env.setNumber(int(job.ArrayIndex), "SLURM_ARRAY_TASK_ID")
		env.setNumber(all.Count(), "SLURM_ARRAY_TASK_COUNT")
		env.setNumber(int(all.Min()), "SLURM_ARRAY_TASK_MIN")
		env.setNumber(int(all.Max()), "SLURM_ARRAY_TASK_MAX")
		env.setNumber(arrayStep(slices.Collect(all.All())), "SLURM_ARRAY_TASK_STEP")
	}
	return env
}

// arrayStep returns the distance between equally spaced indices, and otherwise 1.
func arrayStep(all []int32) int {
	for i := 2; i < len(all); i++ {
		if all[i]-all[i-1] != all[1]-all[0] {
			return 1
		}
	}
	if len(all) < 2 {
		return 1
	}
	return int(all[1] - all[0])
}

// AllocationEnv returns the variables of a batch script or of salloc's command.
func AllocationEnv(job *pb.SlurmAllocation, hosts []string) Env {
	env, options := JobEnv(job, hosts), Values(job.Spec.Options)
	for _, pair := range optionVariables {
		if options.Has(pair[0]) {
			env[pair[1]] = options[pair[0]]
		}
	}
	r, _ := ParseResources(options) // the submission has checked the options
	for _, pair := range [][2]string{{"mem", "SLURM_MEM_PER_NODE"}, {"mem-per-cpu", "SLURM_MEM_PER_CPU"}, {"mem-per-gpu", "SLURM_MEM_PER_GPU"}} {
		if mib, err := ParseMemory(options[pair[0]]); err == nil {
			env.setNumber(int(mib), pair[1])
		}
	}
	if mode := options["open-mode"]; mode != "" {
		env["SLURM_OPEN_MODE"] = mode[:1]
	}
	if r.Overcommit {
		env["SLURM_OVERCOMMIT"] = "1"
	}
	var tasks []int
	for _, n := range job.Nodes {
		if r.Tasks > 0 {
			tasks = append(tasks, int(n.Tasks))
		} else {
			tasks = append(tasks, max(1, int(n.Cpus)/max(1, r.CPUsPerTask)))
		}
	}
	env["SLURM_TASKS_PER_NODE"] = foldCounts(tasks)
	env.setNumber(len(hosts), "SLURM_NNODES")
	return env
}

// StepEnv returns the variables that all tasks of a step share. With preserve, the task and node
// counts keep describing the job.
func StepEnv(id int, step *Step, hosts []string, v Values) Env {
	var names []string
	var tasks []int
	for _, n := range step.Nodes {
		names, tasks = append(names, hosts[n.Index]), append(tasks, len(n.Tasks))
	}
	env := Env{"SLURM_STEP_NODELIST": FoldHosts(names), "SLURM_STEP_TASKS_PER_NODE": foldCounts(tasks), "SLURM_DISTRIBUTION": "block"}
	if step.Cyclic {
		env["SLURM_DISTRIBUTION"] = "cyclic"
	}
	env.setNumber(id, "SLURM_STEP_ID", "SLURM_STEPID")
	env.setNumber(len(names), "SLURM_STEP_NUM_NODES")
	env.setNumber(step.Tasks, "SLURM_STEP_NUM_TASKS")
	if !v.Has("preserve-env") {
		env["SLURM_TASKS_PER_NODE"] = foldCounts(tasks)
		env.setNumber(len(names), "SLURM_NNODES")
		env.setNumber(step.Tasks, "SLURM_NTASKS", "SLURM_NPROCS")
	}
	if perNode, err := strconv.Atoi(v["ntasks-per-node"]); err == nil && slices.Max(tasks) <= perNode {
		env.setNumber(perNode, "SLURM_NTASKS_PER_NODE")
	}
	if v.Has("cpus-per-task") {
		env["SLURM_CPUS_PER_TASK"] = v["cpus-per-task"]
	}
	for _, pair := range [][2]string{{"label", "SLURM_LABELIO"}, {"overcommit", "SLURM_OVERCOMMIT"}} {
		if v.Has(pair[0]) {
			env[pair[1]] = "1"
		}
	}
	return env
}

// TaskEnv returns the variables of one task on a node. nodeID is the node's position in the step.
func TaskEnv(host string, nodeID int, node StepNode, localID int) Env {
	ids := make([]string, len(node.Tasks))
	for i, id := range node.Tasks {
		ids[i] = strconv.Itoa(id)
	}
	env := Env{"SLURMD_NODENAME": host, "SLURM_GTIDS": strings.Join(ids, ","), "SLURM_PROCID": ids[localID]}
	env.setNumber(nodeID, "SLURM_NODEID")
	env.setNumber(localID, "SLURM_LOCALID")
	env.setNumber(node.CPUs, "SLURM_CPUS_ON_NODE")
	if len(node.GPUs) > 0 {
		env.setNumber(len(node.GPUs), "SLURM_GPUS_ON_NODE")
	}
	return env
}

// FileName expands a pattern of --output, --error or --input with the variables of a script or task.
func FileName(pattern string, env Env) string {
	if strings.Contains(pattern, `\`) { // a backslash disables the replacements
		return strings.ReplaceAll(pattern, `\`, "")
	}
	var b strings.Builder
	for {
		before, rest, found := strings.Cut(pattern, "%")
		b.WriteString(before)
		letter := strings.TrimLeft(rest, "0123456789")
		if !found || letter == "" {
			return b.String() + pattern[len(before):]
		}
		width, _ := strconv.Atoi(rest[:len(rest)-len(letter)])
		value, isNumber, known := patternValue(letter[0], env)
		if !known {
			value = "%" + rest[:len(rest)-len(letter)+1]
		}
		if digits, _, _ := strings.Cut(value, "."); isNumber {
			b.WriteString(strings.Repeat("0", max(0, min(width, 10)-len(digits))))
		}
		b.WriteString(value)
		pattern = letter[1:]
	}
}

func patternValue(letter byte, env Env) (value string, isNumber, known bool) {
	step, inStep := env["SLURM_STEP_ID"]
	switch letter {
	case '%':
		return "%", false, true
	case 'A':
		return cmp.Or(env["SLURM_ARRAY_JOB_ID"], env["SLURM_JOB_ID"]), true, true
	case 'a':
		return cmp.Or(env["SLURM_ARRAY_TASK_ID"], "4294967294"), true, true
	case 'J':
		if inStep {
			return env["SLURM_JOB_ID"] + "." + step, true, true
		}
		return env["SLURM_JOB_ID"], true, true
	case 'j':
		return env["SLURM_JOB_ID"], true, true
	case 'N':
		return env["SLURMD_NODENAME"], false, true
	case 'n':
		return env["SLURM_NODEID"], true, true
	case 's':
		return cmp.Or(step, "batch"), inStep, true
	case 't':
		return env["SLURM_PROCID"], true, true
	case 'u':
		return env["SLURM_JOB_USER"], false, true
	case 'x':
		return env["SLURM_JOB_NAME"], false, true
	}
	return "", false, false
}

// IsPerNodePattern reports whether a pattern names a different file for each task or node.
func IsPerNodePattern(pattern string) bool {
	return FileName(pattern, Env{}) != FileName(pattern, Env{"SLURMD_NODENAME": "x", "SLURM_NODEID": "1", "SLURM_PROCID": "1"})
}

// OutputPatterns returns the patterns of a batch script's standard output and standard error.
func OutputPatterns(options map[string]string, isArray bool) (stdout, stderr string) {
	stdout = "slurm-%j.out"
	if isArray {
		stdout = "slurm-%A_%a.out"
	}
	stdout = cmp.Or(options["output"], stdout)
	return stdout, cmp.Or(options["error"], stdout)
}
