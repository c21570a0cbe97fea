package inspectcmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// Size limits of the dashboard.
const (
	sparklineLength = 24 // samples in a job's sparkline
	maxTopNodes     = 12 // nodes shown, busiest first
)

// resourceUsage is the measured usage of several tasks, summed.
type resourceUsage struct {
	cpuMilli, memory, gpuMemory int64
	gpuPercent                  float64 // summed over the gpuSamples tasks that report it
	gpuSamples                  int
	disk, network               ioRate
}

// ioRate is a summed input and output rate in bytes per second.
type ioRate struct {
	in, out  int64
	reported bool // at least one task reported a rate
}

func (i *ioRate) add(r *pb.Rate) {
	i.in, i.out, i.reported = i.in+r.GetInBytesPerS(), i.out+r.GetOutBytesPerS(), i.reported || r != nil
}

// formatTotal formats the sum of the input and output rates, or "-" if no task reported a rate.
func (i *ioRate) formatTotal() string {
	if !i.reported {
		return "-"
	}
	return clibase.FormatByteRate(i.total())
}

func (i ioRate) total() int64 { return i.in + i.out }

func (i *ioRate) formatInOut() string {
	if !i.reported {
		return "-"
	}
	return clibase.FormatByteRate(i.in) + "/" + clibase.FormatByteRate(i.out)
}

func (u *resourceUsage) addSample(s *pb.Sample) {
	if s == nil {
		return
	}
	u.cpuMilli += s.CpuMilli
	u.memory += s.MemoryBytes
	u.gpuMemory += s.GpuMemoryBytes
	u.disk.add(s.Disk)
	u.network.add(s.Network)
	if s.GpuPercent >= 0 {
		u.gpuPercent += float64(s.GpuPercent)
		u.gpuSamples++
	}
}

// formatGPUUtilization formats the mean GPU utilization, or "-" if no task reported one.
func (u *resourceUsage) formatGPUUtilization() string {
	if u.gpuSamples == 0 {
		return "-"
	}
	return fmt.Sprintf("%.0f%%", u.gpuPercent/float64(u.gpuSamples))
}

// topDashboard is the display state of `llmos top`: the latest snapshot and the recent history. Its
// methods do not print or make RPCs.
type topDashboard struct {
	a          *clibase.App
	snapshot   TopSnapshot
	replicas   map[string][]*pb.JobView // by service ID; replicas have no rows of their own
	history    map[string][]float64     // utilization (0 to 1) by job ID, oldest first
	sortOrder  int                      // index into topSortOrders
	selected   int                      // index of the selected job
	ShowRanks  bool                     // show the ranks of the selected job
	refreshErr error                    // error of the last poll
}

// NewTopDashboard returns the dashboard of llmos top, without a snapshot.
func NewTopDashboard(a *clibase.App) *topDashboard {
	return &topDashboard{a: a, history: map[string][]float64{}}
}

// topSortOrders lists the available sort orders of the job table.
var topSortOrders = []struct {
	name string
	less func(a, b *pb.JobView) int
}{
	{"cpu", func(a, b *pb.JobView) int { return cmp.Compare(sumJobUsage(b).cpuMilli, sumJobUsage(a).cpuMilli) }},
	{"memory", func(a, b *pb.JobView) int { return cmp.Compare(sumJobUsage(b).memory, sumJobUsage(a).memory) }},
	{"GPU memory", func(a, b *pb.JobView) int { return cmp.Compare(sumJobUsage(b).gpuMemory, sumJobUsage(a).gpuMemory) }},
	{"disk", func(a, b *pb.JobView) int {
		return cmp.Compare(sumJobUsage(b).disk.total(), sumJobUsage(a).disk.total())
	}},
	{"network", func(a, b *pb.JobView) int {
		return cmp.Compare(sumJobUsage(b).network.total(), sumJobUsage(a).network.total())
	}},
	{"age", func(a, b *pb.JobView) int {
		return cmp.Compare(a.GetJob().GetSubmittedMs(), b.GetJob().GetSubmittedMs())
	}},
}

func sumJobUsage(v *pb.JobView) resourceUsage {
	var u resourceUsage
	for _, p := range v.Progress {
		u.addSample(p.Sample)
	}
	return u
}

// ApplySnapshot updates the dashboard with a new snapshot. After a failed poll, the dashboard keeps
// the old data and shows the error.
func (td *topDashboard) ApplySnapshot(l TopSnapshot) {
	if td.refreshErr = l.err; l.err != nil {
		return
	}
	l.Jobs, td.replicas = jobview.MergeReplicasIntoServices(l.Jobs)
	td.snapshot = l
	past := map[string][]float64{}
	for _, v := range l.Jobs {
		if v.GetJob().GetState() != pb.JobState_JOB_STATE_RUNNING {
			continue
		}
		id := v.GetJob().GetId()
		points := append(slices.Clone(td.history[id]), jobUtilization(v))
		past[id] = points[max(0, len(points)-sparklineLength):]
	}
	td.history = past
}

// jobUtilization returns a job's GPU utilization, from 0 to 1. For a job without GPU samples, it
// returns the fraction of the allocated CPUs in use.
func jobUtilization(v *pb.JobView) float64 {
	u := sumJobUsage(v)
	if u.gpuSamples > 0 {
		return u.gpuPercent / float64(u.gpuSamples) / 100
	}
	asked := int64(0)
	for _, alloc := range v.Allocations {
		asked += alloc.CpuMilli
	}
	return min(1, float64(u.cpuMilli)/float64(max(asked, 1000)))
}

// handleKey handles a key press. It returns false if the key quits the dashboard.
func (td *topDashboard) handleKey(name string) bool {
	switch name {
	case "q", "esc", "ctrl+c":
		if name == "esc" && td.ShowRanks {
			td.ShowRanks = false
			return true
		}
		return false
	case "s":
		td.sortOrder = (td.sortOrder + 1) % len(topSortOrders)
	case "up", "k":
		td.selected = max(0, td.selected-1)
	case "down", "j":
		td.selected = min(td.selected+1, max(0, len(td.snapshot.Jobs)-1))
	case "enter", " ":
		td.ShowRanks = !td.ShowRanks
	}
	return true
}

// sortedJobs returns the jobs in the selected order, with running jobs first.
func (td *topDashboard) sortedJobs() []*pb.JobView {
	jobs := slices.Clone(td.snapshot.Jobs)
	isPending := func(v *pb.JobView) bool { return v.GetJob().GetState() != pb.JobState_JOB_STATE_RUNNING }
	slices.SortStableFunc(jobs, func(x, y *pb.JobView) int {
		if isPending(x) != isPending(y) {
			if isPending(x) {
				return 1
			}
			return -1
		}
		return topSortOrders[td.sortOrder].less(x, y)
	})
	return jobs
}

// Render returns the dashboard as text. A width or height of 0 means unlimited.
func (td *topDashboard) Render(width, height int) string {
	jobs := td.sortedJobs()
	td.selected = min(td.selected, max(0, len(jobs)-1))
	parts := []string{td.summaryLine(), td.nodeTable().Render(width, td.a.StdoutColorizer())}
	if len(jobs) == 0 {
		parts = append(parts, "no pending or running jobs\n")
	} else {
		parts = append(parts, td.a.RenderTable(td.jobTable(jobs, height > 0), width))
	}
	if td.ShowRanks && len(jobs) > 0 {
		parts = append(parts, td.rankTable(jobs[td.selected]).Render(width, td.a.StdoutColorizer()))
	}
	lines := strings.Split(strings.TrimSuffix(strings.Join(parts, "\n"), "\n"), "\n")
	if height == 0 {
		return strings.Join(lines, "\n") + "\n"
	}
	foot := fmt.Sprintf("s: sort (by %s)  ↑↓: select  enter: show ranks  q: quit", topSortOrders[td.sortOrder].name)
	if td.refreshErr != nil {
		foot = td.a.StdoutColorizer().Colorize(clibase.ColorRed, "cannot reach the cluster: "+clibase.SanitizeLine(td.refreshErr.Error()))
	}
	lines = lines[:min(len(lines), max(height-2, 1))]
	return strings.Join(lines, "\n") + "\n\n" +
		td.a.StdoutColorizer().Colorize(clibase.StyleFaint, clibase.TruncateText(foot, max(width, 8)))
}

// summaryLine returns the header line with cluster-wide totals.
func (td *topDashboard) summaryLine() string {
	ready, devices, held := 0, 0, int64(0)
	for _, n := range td.snapshot.Nodes {
		if n.GetNode().GetState() == pb.NodeState_NODE_STATE_READY {
			ready++
		}
		for _, d := range n.GetNode().GetDevices() {
			if d.Health != pb.DeviceHealth_DEVICE_HEALTH_GONE {
				devices++
			}
		}
		for _, d := range n.GetAccount().GetDevices() {
			held += int64(d.ShareAllocated)
		}
	}
	running, pending := 0, 0
	for _, v := range td.snapshot.Jobs {
		switch v.GetJob().GetState() {
		case pb.JobState_JOB_STATE_PENDING:
			pending++
		case pb.JobState_JOB_STATE_RUNNING:
			running++
		}
	}
	t := td.a.StdoutColorizer()
	return fmt.Sprintf("%s  %d of %s ready, %s of %d GPUs allocated, jobs: %d running, %d pending\n", t.Colorize(clibase.StyleBold, td.a.Now().In(td.a.Location).Format("15:04:05")),
		ready, humanize.Plural(len(td.snapshot.Nodes), "node"), clibase.FormatMilli(held), devices, running, pending)
}

// nodeTable returns a table of the busiest nodes and their resource usage.
func (td *topDashboard) nodeTable() *clibase.Table {
	uses := map[string]*resourceUsage{}
	for _, v := range td.snapshot.Jobs {
		for _, p := range v.Progress {
			for _, task := range v.Tasks {
				if task.Rank == p.Rank {
					if uses[task.NodeId] == nil {
						uses[task.NodeId] = &resourceUsage{}
					}
					uses[task.NodeId].addSample(p.Sample)
				}
			}
		}
	}
	nodes := slices.Clone(td.snapshot.Nodes)
	use := func(n *pb.NodeView) resourceUsage {
		if u := uses[n.GetNode().GetId()]; u != nil {
			return *u
		}
		return resourceUsage{}
	}
	slices.SortStableFunc(nodes, func(x, y *pb.NodeView) int {
		return cmp.Or(cmp.Compare(use(y).cpuMilli, use(x).cpuMilli), strings.Compare(x.GetNode().GetName(), y.GetNode().GetName()))
	})
	t := &clibase.Table{Header: []string{"NODE", "STATE", "CPU USED", "MEM USED", "GPU", "GPU MEM", "DISK/s", "NET/s", "GPUS HELD"}, OptionalColumns: []int{6, 7, 5}}
	for _, n := range nodes[:min(len(nodes), maxTopNodes)] {
		node, u := n.GetNode(), use(n)
		state := clibase.EnumDisplayName(node.GetState().String(), "NODE_STATE_")
		t.AddRow(clibase.PlainCell(cmp.Or(node.GetName(), node.GetId())), clibase.TableCell{Text: state, Color: clibase.StateColor(state)},
			clibase.PlainCell(clibase.RenderGauge(u.cpuMilli,
				node.GetCpuMilli())+" "+formatCores(u.cpuMilli)+"/"+clibase.FormatMilli(node.GetCpuMilli())),
			clibase.PlainCell(clibase.RenderGauge(u.memory, node.GetMemoryBytes())+" "+humanize.CompactBytes(u.memory)+"/"+humanize.CompactBytes(node.GetMemoryBytes())),
			clibase.PlainCell(u.formatGPUUtilization()), clibase.PlainCell(clibase.FormatMeasuredSize(u.gpuMemory)), clibase.PlainCell(u.disk.formatTotal()), clibase.PlainCell(u.network.formatTotal()), clibase.PlainCell(jobview.FormatNodeGPUs(n)))
	}
	if more := len(nodes) - maxTopNodes; more > 0 {
		t.AddRow(append([]clibase.TableCell{clibase.PlainCell("and " + humanize.Plural(more, "node"))},
			make([]clibase.TableCell, len(t.Header)-1)...)...)
	}
	return t
}

// formatCores formats millicores as cores with one decimal place.
func formatCores(milli int64) string { return fmt.Sprintf("%.1f", float64(milli)/1000) }
