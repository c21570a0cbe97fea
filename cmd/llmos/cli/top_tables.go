package cli

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
)

// sparklineRunes are the bar characters of a sparkline, from lowest to highest.
var sparklineRunes = []rune("▁▂▃▄▅▆▇█")

// renderSparkline draws values in the range 0 to 1 as a sparkline.
func renderSparkline(values []float64) string {
	var line strings.Builder
	for _, v := range values {
		line.WriteRune(sparklineRunes[min(len(sparklineRunes)-1, max(0, int(v*float64(len(sparklineRunes)))))])
	}
	return line.String()
}

// jobTable returns the table of jobs. If marked is true, the selected job has a marker.
func (td *topDashboard) jobTable(jobs []*pb.JobView, marked bool) *table {
	t := &table{header: []string{"JOB", "STATE", "TASKS", "CPU", "MEM", "GPU", "GPU MEM", "DISK/s", "NET/s", "BUSY", "PROGRESS", "WHY"},
		optionalColumns: []int{9, 2, 6, 7, 8}}
	for i, v := range jobs {
		job, u := v.GetJob(), sumJobUsage(v)
		state := jobStateName(job)
		running, all := countJobTasks(v)
		id := job.GetId()
		if marked && i == td.selected {
			id = "▸" + id
		} else if marked {
			id = " " + id
		}
		why := jobProblem(td.a, v).GetText()
		if job.GetState() == pb.JobState_JOB_STATE_PENDING {
			why = cmp.Or(v.WaitingReason, job.GetReason())
		} else if v.WaitingReason != "" {
			why = v.WaitingReason
		}
		progress := formatJobProgress(v)
		if isService(job) {
			l := psRow{view: v, children: td.replicas[job.GetId()]}
			s := countReplicaStates(l.children)
			state, running, all = l.serviceStateName(s), s.ready, int(job.GetServing().GetReplicas())
			progress, why = formatRequestRate(v.GetService()), l.formatServiceStatus(s)
		}
		cells := []tableCell{plainCell(id), {state, stateColor(state)}, plainCell(fmt.Sprintf("%d/%d", running, all))}
		if len(v.Progress) == 0 {
			cells = append(cells, plainCell("-"), plainCell("-"), plainCell("-"), plainCell("-"), plainCell("-"), plainCell("-"))
		} else {
			cells = append(cells, plainCell(formatCores(u.cpuMilli)), plainCell(formatMeasuredSize(u.memory)), plainCell(u.formatGPUUtilization()), plainCell(formatMeasuredSize(u.gpuMemory)),
				plainCell(u.disk.formatTotal()), plainCell(u.network.formatTotal()))
		}
		t.addRow(append(cells, plainCell(renderSparkline(td.history[job.GetId()])), plainCell(progress), plainCell(why))...)
	}
	return t
}

// rankTable returns a table of one job's ranks.
func (td *topDashboard) rankTable(v *pb.JobView) *table {
	names := map[string]string{}
	for _, n := range td.snapshot.nodes {
		names[n.GetNode().GetId()] = n.GetNode().GetName()
	}
	reported := map[int32]*pb.Progress{}
	for _, p := range v.Progress {
		reported[p.Rank] = p
	}
	stalled := map[int32]bool{}
	for _, s := range v.Stalls {
		stalled[s.Rank] = true
	}
	what := "RANK OF "
	if isService(v.GetJob()) {
		what = "REPLICA OF "
	}
	t := &table{header: []string{what + v.GetJob().GetId(), "NODE", "STATE", "CPU", "MEM", "GPU", "GPU MEM", "DISK IN/OUT", "NET IN/OUT", "STEP", "SAID"},
		optionalColumns: []int{6, 1}}
	for _, task := range v.Tasks {
		state := enumDisplayName(task.State.String(), "TASK_STATE_")
		shown := tableCell{state, stateColor(state)}
		if stalled[task.Rank] {
			shown = tableCell{"stalled", colorRed}
		}
		p := reported[task.Rank]
		u := resourceUsage{}
		u.addSample(p.GetSample())
		step, reported := "-", "-"
		if p.GetStep() > 0 {
			step = formatStep(p)
		}
		if p.GetTimeMs() > 0 {
			reported = formatDuration(td.a.now().Sub(time.UnixMilli(p.TimeMs))) + " ago"
		}
		t.addRow(plainCell(fmt.Sprint(task.Rank)), plainCell(cmp.Or(names[task.NodeId], task.NodeId)), shown, plainCell(formatCores(u.cpuMilli)),
			plainCell(formatMeasuredSize(u.memory)), plainCell(u.formatGPUUtilization()), plainCell(formatMeasuredSize(u.gpuMemory)), plainCell(u.disk.formatInOut()), plainCell(u.network.formatInOut()), plainCell(step), plainCell(reported))
	}
	return t
}
