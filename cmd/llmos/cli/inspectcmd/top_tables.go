package inspectcmd

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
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
func (td *topDashboard) jobTable(jobs []*pb.JobView, marked bool) *clibase.Table {
	t := &clibase.Table{Header: []string{"JOB", "STATE", "TASKS", "CPU", "MEM", "GPU", "GPU MEM", "DISK/s", "NET/s", "BUSY", "PROGRESS",
		"WHY"},
		OptionalColumns: []int{9, 2, 6, 7, 8}}
	for i, v := range jobs {
		job, u := v.GetJob(), sumJobUsage(v)
		state := jobview.JobStateName(job)
		running, all := jobview.CountJobTasks(v)
		id := job.GetId()
		if marked && i == td.selected {
			id = "▸" + id
		} else if marked {
			id = " " + id
		}
		why := v.Problem.GetText()
		if job.GetState() == pb.JobState_JOB_STATE_PENDING {
			why = cmp.Or(v.WaitingReason, job.GetReason())
		} else if v.WaitingReason != "" {
			why = v.WaitingReason
		}
		progress := jobview.FormatJobProgress(v)
		if jobview.IsService(job) {
			l := jobview.PSRow{View: v, Children: td.replicas[job.GetId()]}
			s := jobview.CountReplicaStates(l.Children)
			state, running, all = l.ServiceStateName(s), s.Ready, int(job.GetServing().GetReplicas())
			progress, why = jobview.FormatRequestRate(v.GetService()), l.FormatServiceStatus(s)
		}
		cells := []clibase.TableCell{clibase.PlainCell(id), {Text: state, Color: clibase.StateColor(state)},
			clibase.PlainCell(fmt.Sprintf("%d/%d", running, all))}
		if len(v.Progress) == 0 {
			cells = append(cells, clibase.PlainCell("-"), clibase.PlainCell("-"), clibase.PlainCell("-"), clibase.PlainCell("-"),
				clibase.PlainCell("-"), clibase.PlainCell("-"))
		} else {
			cells = append(cells, clibase.PlainCell(formatCores(u.cpuMilli)), clibase.PlainCell(clibase.FormatMeasuredSize(u.memory)), clibase.PlainCell(u.formatGPUUtilization()), clibase.PlainCell(clibase.FormatMeasuredSize(u.gpuMemory)),
				clibase.PlainCell(u.disk.formatTotal()), clibase.PlainCell(u.network.formatTotal()))
		}
		t.AddRow(append(cells, clibase.PlainCell(renderSparkline(td.history[job.GetId()])), clibase.PlainCell(progress),
			clibase.PlainCell(why))...)
	}
	return t
}

// rankTable returns a table of one job's ranks.
func (td *topDashboard) rankTable(v *pb.JobView) *clibase.Table {
	names := map[string]string{}
	for _, n := range td.snapshot.Nodes {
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
	if jobview.IsService(v.GetJob()) {
		what = "REPLICA OF "
	}
	t := &clibase.Table{Header: []string{what + v.GetJob().GetId(), "NODE", "STATE", "CPU", "MEM", "GPU", "GPU MEM", "DISK IN/OUT", "NET IN/OUT", "STEP", "SAID"},
		OptionalColumns: []int{6, 1}}
	for _, task := range v.Tasks {
		state := clibase.EnumDisplayName(task.State.String(), "TASK_STATE_")
		shown := clibase.TableCell{Text: state, Color: clibase.StateColor(state)}
		if stalled[task.Rank] {
			shown = clibase.TableCell{Text: "stalled", Color: clibase.ColorRed}
		}
		p := reported[task.Rank]
		u := resourceUsage{}
		u.addSample(p.GetSample())
		step, reported := "-", "-"
		if p.GetStep() > 0 {
			step = jobview.FormatStep(p)
		}
		if p.GetTimeMs() > 0 {
			reported = clibase.FormatDuration(td.a.Now().Sub(time.UnixMilli(p.TimeMs))) + " ago"
		}
		t.AddRow(clibase.PlainCell(fmt.Sprint(task.Rank)), clibase.PlainCell(cmp.Or(names[task.NodeId], task.NodeId)), shown, clibase.PlainCell(formatCores(u.cpuMilli)),
			clibase.PlainCell(clibase.FormatMeasuredSize(u.memory)), clibase.PlainCell(u.formatGPUUtilization()), clibase.PlainCell(clibase.FormatMeasuredSize(u.gpuMemory)), clibase.PlainCell(u.disk.formatInOut()), clibase.PlainCell(u.network.formatInOut()), clibase.PlainCell(step), clibase.PlainCell(reported))
	}
	return t
}
