package scheduler_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"llmos/server/scheduler"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the expected parts of testdata")

// TestSchedulerMatchesScenarioFiles runs the scenarios in testdata/*.txt. Each block has commands,
// a line "----", and the expected output up to an empty line. See runCommand for the commands.
func TestSchedulerMatchesScenarioFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/*.txt) found no scenario files, want at least one (error %v)", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) { runScenarioFile(t, file) })
	}
}

func runScenarioFile(t *testing.T, file string) {
	source, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	w := &simulatedCluster{}
	var out strings.Builder
	lines := strings.Split(strings.TrimRight(string(source), "\n"), "\n")
	for i := 0; i < len(lines); {
		if lines[i] == "" || strings.HasPrefix(lines[i], "#") {
			out.WriteString(lines[i] + "\n")
			i++
			continue
		}
		got := ""
		for ; i < len(lines) && lines[i] != "----" && lines[i] != ""; i++ {
			out.WriteString(lines[i] + "\n")
			got += w.runCommand(t, lines[i])
		}
		want := ""
		for i++; i < len(lines) && lines[i] != ""; i++ {
			want += lines[i] + "\n"
		}
		if got != want && !*rewrite {
			t.Errorf("the scenario output in %s before line %d does not match\ngot:\n%swant:\n%s", file, i+1, got, want)
		}
		out.WriteString("----\n" + got)
	}
	if *rewrite {
		if err := os.WriteFile(file, []byte(out.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// simulatedCluster is the simulated cluster that a scenario's commands build and modify.
type simulatedCluster struct {
	nodes   []scheduler.Node
	pending []scheduler.Job
	running map[string]startedAttempt
	policy  scheduler.Policy
	submits uint64
	timeline
}

type startedAttempt struct {
	job       scheduler.Job
	placement scheduler.Placement
	atMS      int64
	saved     int64 // time of its newest checkpoint
	ending    bool
	stopAt    int64
	again     bool // whether the job becomes pending again after it stops
	claim     *scheduler.Claim
}

// runCommand runs one scenario command and returns its output. The commands are:
//
//	node NAME cpu=4 mem=16 gpus=2xH100-80 [status=silent] [ports=20000-20003]
//	job NAME [prio=50] [waited=60000] ROLE:COUNT,cpu=2,mem=1,gpus=1,share=250,gpumem=10,model=H100-80,ports=1 ...
//	rack ZONE/RACK COUNT ...  add COUNT nodes to a rack, with the options of node; see parseNodeOption
//	set NAME status=... | sick=DEVICE
//	wait JOB MS     set how long the job has been pending
//	schedule        run a pass, apply it, and print the placements and pending reasons
//	finish JOB      release the job's resources
//	feasible JOB    print whether the job could ever fit, and then remove the job
//	details JOB     print the pending reason with its remedy and details
//
// See runTimelineCommand for the commands about time, queues and running jobs.
func (w *simulatedCluster) runCommand(t *testing.T, line string) (output string) {
	t.Helper()
	words := strings.Fields(line)
	switch words[0] {
	case "node":
		w.nodes = append(w.nodes, parseNode(t, words[1:]))
	case "rack":
		w.addRack(t, words[1:])
	case "job":
		w.pending = append(w.pending, w.parseJob(t, words[1:]))
	case "set":
		w.setNodeOptions(t, words[1], words[2:])
	case "wait":
		i := slices.IndexFunc(w.pending, func(j scheduler.Job) bool { return j.ID == words[1] })
		w.pending[i].WaitedMS = mustParseInt(t, words[2])
	case "schedule":
		return w.runSchedulingPass()
	case "finish":
		w.finishJob(t, words[1])
	case "feasible":
		job := w.parseJob(t, words[1:])
		return formatPendingReason(job.ID, scheduler.CheckFeasible(job, w.nodes))
	case "details":
		plan := scheduler.Schedule(w.snapshot(), w.policy)
		reason, ok := plan.Explain(words[1])
		if !ok {
			return words[1] + " does not wait\n"
		}
		return formatPendingReason(words[1], reason)
	default:
		return w.runTimelineCommand(t, words)
	}
	return ""
}

func formatPendingReason(id string, r scheduler.PendingReason) string {
	if r.Cause == scheduler.CauseNone {
		return id + ": feasible\n"
	}
	s := fmt.Sprintf("%s: %s (%s)\n  remedy: %s\n", id, r.Text, r.Cause, r.Remedy)
	if r.Field != "" {
		s += "  field: " + r.Field + "\n"
	}
	for _, d := range r.Details {
		s += "  also: " + d + "\n"
	}
	return s
}

func (w *simulatedCluster) snapshot() scheduler.Snapshot {
	return w.addTimeline(scheduler.Snapshot{Nodes: slices.Clone(w.nodes), Pending: slices.Clone(w.pending)})
}

func (w *simulatedCluster) runSchedulingPass() (output string) {
	plan := scheduler.Schedule(w.snapshot(), w.policy)
	w.history = plan.History
	out := ""
	for _, p := range plan.Placements {
		out += p.JobID + w.formatPlacementReason(p) + ":"
		for rank, task := range p.Tasks {
			out += fmt.Sprintf(" %d@%s", rank, task.NodeID)
			var grants []string
			for _, g := range task.Devices {
				word := g.DeviceID
				if g.Share < 1000 {
					word += fmt.Sprintf("*%d/%dG", g.Share, g.Memory>>30)
				}
				grants = append(grants, word)
			}
			if len(grants) > 0 {
				out += "[" + strings.Join(grants, " ") + "]"
			}
			if len(task.Ports) > 0 {
				out += fmt.Sprintf("+%dports", len(task.Ports))
			}
		}
		out += "\n"
	}
	for _, waiting := range plan.Pending {
		reason, _ := plan.Explain(waiting.JobID)
		out += fmt.Sprintf("%s waits: %s (%s)\n", waiting.JobID, reason.Text, reason.Cause)
		if len(waiting.Held) > 0 {
			out += "  held for it: " + strings.Join(waiting.Held, " ") + "\n"
		}
	}
	out += w.applyEvictions(plan)
	for _, p := range plan.Placements {
		w.startAttempt(p)
	}
	if out == "" {
		out = "nothing is pending\n"
	}
	return out
}

func (w *simulatedCluster) startAttempt(p scheduler.Placement) {
	i := slices.IndexFunc(w.pending, func(j scheduler.Job) bool { return j.ID == p.JobID })
	job := w.pending[i]
	w.pending = slices.Delete(w.pending, i, i+1)
	if w.running == nil {
		w.running = map[string]startedAttempt{}
	}
	w.running[p.JobID] = startedAttempt{job: job, placement: p, atMS: w.nowMS}
	w.adjustAllocation(job, p, 1)
}

func (w *simulatedCluster) finishJob(t *testing.T, id string) {
	t.Helper()
	run, ok := w.running[id]
	if !ok {
		t.Fatalf("the scenario finishes job %s, which is not running", id)
	}
	delete(w.running, id)
	w.adjustAllocation(run.job, run.placement, -1)
}

// adjustAllocation allocates (sign 1) or releases (sign -1) the resources of a placement.
func (w *simulatedCluster) adjustAllocation(job scheduler.Job, p scheduler.Placement, sign int64) {
	requests := w.allocatedByRank(job, p)
	for rank, task := range p.Tasks {
		n := &w.nodes[slices.IndexFunc(w.nodes, func(n scheduler.Node) bool { return n.ID == task.NodeID })]
		n.CPUFree -= sign * requests[rank].CPU
		n.MemFree -= sign * requests[rank].Memory
		if len(n.Devices) > 0 && n.Devices[0].Unified {
			n.MemFree -= sign * requests[rank].GPUMemory * int64(requests[rank].GPUs)
		}
		n.DiskFree -= sign * requests[rank].Disk
		holding := scheduler.JobHolding{JobID: job.ID}
		n.Devices = slices.Clone(n.Devices)
		for _, g := range task.Devices {
			d := &n.Devices[slices.IndexFunc(n.Devices, func(d scheduler.Device) bool { return d.ID == g.DeviceID })]
			d.ShareFree -= int32(sign) * g.Share
			d.MemFree -= sign * g.Memory
		}
		if sign > 0 {
			n.Ports = append(slices.Clone(n.Ports), task.Ports...)
			slices.Sort(n.Ports)
			n.Holdings = append(slices.Clone(n.Holdings), holding)
			continue
		}
		n.Ports = slices.DeleteFunc(slices.Clone(n.Ports), func(p int32) bool { return slices.Contains(task.Ports, p) })
		n.Holdings = slices.DeleteFunc(slices.Clone(n.Holdings), func(h scheduler.JobHolding) bool { return h.JobID == job.ID })
	}
}

// allocatedByRank is like requestsByRank, with the node's CPU and memory for a task that takes a
// whole node.
func (w *simulatedCluster) allocatedByRank(job scheduler.Job, p scheduler.Placement) []scheduler.TaskRequest {
	requests := requestsByRank(job, p.Counts)
	for rank, task := range p.Tasks {
		if requests[rank].WholeNode {
			n := nodeByID(scheduler.Snapshot{Nodes: w.nodes}, task.NodeID)
			requests[rank].CPU = n.CPU
			requests[rank].Memory = n.Memory
		}
	}
	return requests
}

func requestsByRank(job scheduler.Job, counts []int32) []scheduler.TaskRequest {
	var requests []scheduler.TaskRequest
	for i, role := range job.Roles {
		if counts != nil {
			role.Count = counts[i]
		}
		for range role.Count {
			requests = append(requests, role.Task)
		}
	}
	return requests
}

func parseNode(t *testing.T, words []string) scheduler.Node {
	t.Helper()
	n := scheduler.Node{ID: words[0], Name: words[0], CPU: 64000, Memory: 512 << 30, PortMin: 20000, PortMax: 29999}
	for _, word := range words[1:] {
		key, value, _ := strings.Cut(word, "=")
		switch key {
		case "cpu":
			n.CPU = mustParseInt(t, value) * 1000
		case "mem":
			n.Memory = mustParseInt(t, value) << 30
		case "gpus":
			for _, part := range strings.Split(value, "+") {
				count, model, _ := strings.Cut(part, "x")
				_, size, _ := strings.Cut(model, "-")
				for range mustParseInt(t, count) {
					memory := mustParseInt(t, strings.TrimSuffix(size, "GB")) << 30
					n.Devices = append(n.Devices, scheduler.Device{ID: fmt.Sprintf("%s.%d", n.ID, len(n.Devices)), Model: model,
						Memory: memory, MemFree: memory, ShareFree: 1000, Available: true})
				}
			}
		case "ports":
			low, high, _ := strings.Cut(value, "-")
			n.PortMin, n.PortMax = int32(mustParseInt(t, low)), int32(mustParseInt(t, high))
		case "status":
			n.Status = parseStatus(t, value)
		default:
			if !parseNodeOption(t, &n, key, value) {
				t.Fatalf("the node command has the unknown option %q", word)
			}
		}
	}
	n.CPUFree, n.MemFree = n.CPU, n.Memory
	return n
}

func parseStatus(t *testing.T, word string) scheduler.NodeStatus {
	t.Helper()
	i := slices.Index([]string{"ready", "silent", "lost"}, word)
	if i < 0 {
		t.Fatalf("the scenario has node status %q, want ready, silent or lost", word)
	}
	return scheduler.NodeStatus(i)
}

func (w *simulatedCluster) setNodeOptions(t *testing.T, name string, words []string) {
	t.Helper()
	n := &w.nodes[slices.IndexFunc(w.nodes, func(n scheduler.Node) bool { return n.ID == name })]
	for _, word := range words {
		key, value, _ := strings.Cut(word, "=")
		switch key {
		case "status":
			n.Status = parseStatus(t, value)
		case "sick":
			n.Devices = slices.Clone(n.Devices)
			n.Devices[mustParseInt(t, value)].Available = false
		default:
			if !parseNodeOption(t, n, key, value) {
				t.Fatalf("the set command has the unknown option %q", word)
			}
		}
	}
}

func (w *simulatedCluster) parseJob(t *testing.T, words []string) scheduler.Job {
	t.Helper()
	w.submits++
	job := scheduler.Job{ID: words[0], Priority: 50, Submit: w.submits, Attempt: 1}
	for _, word := range words[1:] {
		if key, value, _ := strings.Cut(word, "="); key == "prio" {
			job.Priority = int32(mustParseInt(t, value))
		} else if key == "nice" {
			job.Nice = int32(mustParseInt(t, value))
		} else if key == "waited" {
			job.WaitedMS = mustParseInt(t, value)
		} else if w.parseJobOption(t, &job, key, value) || parsePlacementOption(t, &job, key, value) {
			continue
		} else {
			job.Roles = append(job.Roles, parseRole(t, word))
		}
	}
	worldSize := 0
	for _, r := range job.Roles {
		worldSize += int(r.Count)
	}
	job.Rendezvous = worldSize > 1
	return job
}

func parseRole(t *testing.T, word string) scheduler.Role {
	t.Helper()
	parts := strings.Split(word, ",")
	name, count, _ := strings.Cut(parts[0], ":")
	lowest, highest, elastic := strings.Cut(count, "..")
	if elastic {
		count = highest
	}
	role := scheduler.Role{Name: name, Count: int32(mustParseInt(t, count)), Task: scheduler.TaskRequest{CPU: 1000, Memory: 1 << 30}}
	if elastic {
		role.Min = int32(mustParseInt(t, lowest))
	}
	for _, part := range parts[1:] {
		key, value, _ := strings.Cut(part, "=")
		if key == "model" {
			role.Task.Model = value
			continue
		}
		if parseRoleOption(&role, key, value) {
			continue
		}
		n := mustParseInt(t, value)
		switch key {
		case "cpu":
			role.Task.CPU = n * 1000
		case "mem":
			role.Task.Memory = n << 30
		case "gpus":
			role.Task.GPUs = int32(n)
		case "share":
			role.Task.Share, role.Task.GPUs = int32(n), max(1, role.Task.GPUs)
		case "gpumem":
			role.Task.GPUMemory = n << 30
		case "ports":
			role.Task.Ports = int32(n)
		default:
			t.Fatalf("the role has the unknown option %q", part)
		}
	}
	return role
}

func mustParseInt(t *testing.T, s string) int64 {
	t.Helper()
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		t.Fatalf("the scenario has the value %q, want an integer", s)
	}
	return n
}
