package slurmcli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// record is a row of sacct. It describes a job, or one of the job's steps.
type record struct {
	*job
	id, rawID, name, state, exit, nodeList string
	isStep                                 bool
	share                                  slurm.Share
	nodes                                  int
	startMS, endMS                         int64
	elapsed                                time.Duration
	cluster                                string
	memory                                 func(mib int64) string
}

// sacctField is a column of sacct. A negative width aligns it to the left.
type sacctField struct {
	name    string
	width   int
	jobOnly bool
	value   func(r *record) string
}

// unmeasuredFields are the fields for which llmos has no value.
const unmeasuredFields = "AdminComment AssocID AveCPU AveCPUFreq AveDiskRead AveDiskWrite AvePages AveRSS AveVMSize ConsumedEnergy ConsumedEnergyRaw Container Flags Layout " +
	"MaxDiskRead MaxDiskReadNode MaxDiskReadTask MaxDiskWrite MaxDiskWriteNode MaxDiskWriteTask MaxPages MaxPagesNode MaxPagesTask MaxRSS MaxRSSNode MaxRSSTask MaxVMSize " +
	"MaxVMSizeNode MaxVMSizeTask MinCPU MinCPUNode MinCPUTask Reserved SubmitLine SystemComment SystemCPU TotalCPU TRESUsageInAve TRESUsageInMax TRESUsageInTot TRESUsageOutTot UserCPU"

func sacctFields() []sacctField {
	option := func(name string) func(*record) string { return func(r *record) string { return r.option(name) } }
	allocated := func(value func(*record) string, pending string) func(*record) string {
		return func(r *record) string {
			if len(r.hosts) == 0 {
				return pending
			}
			return value(r)
		}
	}
	cpus, nodes := func(r *record) string { return strconv.Itoa(r.share.CPUs) }, func(r *record) string { return strconv.Itoa(r.nodes) }
	fields := []sacctField{
		{"Account", 10, false, option("account")},
		{"AllocCPUS", 10, false, cpus},
		{"AllocNodes", 10, false, allocated(nodes, "0")},
		{"AllocTRES", 10, false, allocated((*record).tres, "")},
		{"Cluster", 10, false, func(r *record) string { return r.cluster }},
		{"Comment", 14, true, option("comment")},
		{"Constraints", 19, true, option("constraint")},
		{"CPUTime", 10, false, func(r *record) string { return slurm.FormatLongDuration(r.elapsed * time.Duration(r.share.CPUs)) }},
		{"CPUTimeRAW", 10, false, func(r *record) string { return strconv.Itoa(int(r.elapsed.Seconds()) * r.share.CPUs) }},
		{"DerivedExitCode", 15, true, func(r *record) string { return derivedExitCode(r.SlurmSteps) }},
		{"Elapsed", 10, false, func(r *record) string { return slurm.FormatLongDuration(r.elapsed) }},
		{"ElapsedRaw", 10, false, func(r *record) string { return strconv.Itoa(int(r.elapsed.Seconds())) }},
		{"Eligible", 19, false, func(r *record) string { return formatTime(max(r.ReadyMs, r.RetryMs), "Unknown") }},
		{"End", 19, false, func(r *record) string { return formatTime(r.endMS, "Unknown") }},
		{"ExitCode", 8, false, func(r *record) string { return r.exit }},
		{"GID", 6, true, (*record).gid},
		{"Group", 9, true, (*record).groupName},
		{"JobID", -12, false, func(r *record) string { return r.id }},
		{"JobIDRaw", -12, false, func(r *record) string { return r.rawID }},
		{"JobName", 10, false, func(r *record) string { return r.name }},
		{"NCPUS", 10, false, cpus},
		{"NNodes", 8, false, nodes},
		{"NodeList", 15, false, func(r *record) string { return cmp.Or(r.nodeList, "None assigned") }},
		{"NTasks", 8, false, func(r *record) string {
			if !r.isStep {
				return ""
			}
			return strconv.Itoa(r.share.Tasks)
		}},
		{"Partition", 10, true, (*record).partition},
		{"Priority", 10, true, func(r *record) string { return strconv.Itoa(r.priority()) }},
		{"QOS", 10, true, (*record).qos},
		{"Reason", 22, true, func(r *record) string { return cmp.Or(r.reason, "None") }},
		{"ReqCPUS", 8, false, func(r *record) string { return cpus(r.requested()) }},
		{"ReqMem", 10, true, func(r *record) string { return r.memory(r.requested().share.Memory) }},
		{"ReqNodes", 8, false, nodes},
		{"ReqTRES", 10, true, func(r *record) string { return r.requested().tres() }},
		{"Reservation", 20, true, func(r *record) string { return r.Spec.Reservation }},
		{"Start", 19, false, func(r *record) string { return formatTime(r.startMS, "Unknown") }},
		{"State", 10, false, func(r *record) string { return r.state }},
		{"Submit", 19, false, func(r *record) string {
			if r.isStep {
				return formatTime(r.startMS, "Unknown")
			}
			return formatTime(r.SubmittedMs, "Unknown")
		}},
		{"Suspended", 10, false, constant[*record]("00:00:00")},
		{"Timelimit", 10, true, func(r *record) string { return formatLimit(r.limit(), r.limit(), slurm.FormatLongDuration) }},
		{"TimelimitRaw", 10, true, func(r *record) string {
			return formatLimit(r.limit(), r.limit(), func(d time.Duration) string { return strconv.Itoa(int(d.Minutes())) })
		}},
		{"UID", 6, true, (*record).uid},
		{"User", 9, true, func(r *record) string { return r.user }},
		{"WCKey", 10, true, option("wckey")},
		{"WorkDir", 20, true, (*record).workDir},
	}
	for name := range strings.FieldsSeq(unmeasuredFields) {
		fields = append(fields, sacctField{name, 10, false, constant[*record]("")})
	}
	return fields
}

// requested returns a copy of r with the job's request instead of its allocation.
func (r *record) requested() *record {
	request := *r
	if !r.isStep {
		request.share = totalShare(r.Spec)
	}
	return &request
}

func (r *record) tres() string {
	var parts []string
	if !r.isStep {
		parts = append(parts, fmt.Sprintf("billing=%d", r.share.CPUs))
	}
	if parts = append(parts, fmt.Sprintf("cpu=%d", r.share.CPUs)); r.share.GPUs > 0 {
		parts = append(parts, fmt.Sprintf("gres/gpu=%d", r.share.GPUs))
	}
	if r.share.Memory > 0 {
		parts = append(parts, "mem="+r.memory(r.share.Memory))
	}
	return strings.Join(append(parts, fmt.Sprintf("node=%d", r.nodes)), ",")
}

func derivedExitCode(steps []*pb.SlurmStep) string {
	code := int32(0)
	for _, s := range steps {
		if s.Id != slurm.BatchStep {
			code = max(code, s.ExitCode)
		}
	}
	return fmt.Sprintf("%d:0", code)
}

// parseSacctFormat parses a list such as JobID,state%20. A name can be abbreviated.
func parseSacctFormat(format string) (columns []sacctField, _ error) {
	fields := sacctFields()
	var selected []int
	for _, item := range strings.FieldsFunc(format, func(r rune) bool { return r == ',' || r == ' ' }) {
		name, width, _ := strings.Cut(strings.ToLower(item), "%")
		i := slices.IndexFunc(fields, func(f sacctField) bool { return strings.HasPrefix(strings.ToLower(f.name), name) })
		if name == "all" {
			for i := range fields {
				selected = append(selected, i)
			}
			continue
		}
		if i < 0 {
			//lint:ignore ST1005 Slurm's words
			return nil, fmt.Errorf("Invalid field requested: %q", item)
		}
		if n, err := strconv.Atoi(width); err == nil && n != 0 {
			fields[i].width = max(-maxColumnWidth, min(n, maxColumnWidth))
		}
		selected = append(selected, i)
	}
	for _, i := range selected { // as in Slurm, the last width of a field applies to all its columns
		columns = append(columns, fields[i])
	}
	return columns, nil
}

func (c *command) sacct(ctx context.Context) error {
	v, format := c.options, "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode"
	switch {
	case v.Has("helpformat"):
		for _, f := range sacctFields() {
			c.printf("%s\n", f.name)
		}
		return nil
	case v.Has("brief"):
		format = "JobID,State,ExitCode"
	case v.Has("long"):
		format = "JobID,JobIDRaw,JobName,Partition,NTasks,AllocCPUS,Elapsed,State,ExitCode,ReqMem,ReqTRES,AllocTRES"
	}
	columns, err := parseSacctFormat(cmp.Or(v["format"], format))
	if err != nil {
		return err
	}
	ids, err := expandJobIDs(v["jobs"])
	if err != nil {
		return err
	}
	jobs, err := c.listAccountedJobs(ctx, ids)
	if err != nil {
		return err
	}
	base := record{memory: c.memoryFormat()}
	if slices.ContainsFunc(columns, func(f sacctField) bool { return f.name == "Cluster" }) {
		status, err := call(ctx, c, (*client.Client).GetStatus, &pb.GetStatusRequest{Local: true})
		if base.cluster = status.GetName(); err != nil {
			return err
		}
	}
	if !v.Has("noheader") {
		c.printSacctLine(columns, func(f sacctField) string { return f.name })
		if !v.Has("parsable", "parsable2") {
			c.printSacctLine(columns, func(f sacctField) string { return strings.Repeat("-", max(f.width, -f.width)) })
		}
	}
	for _, j := range collapseArrays(jobs) {
		for _, r := range c.records(ctx, base, j, ids) {
			c.printSacctLine(columns, func(f sacctField) string {
				if f.jobOnly && r.isStep {
					return ""
				}
				return safeField(f.value(r))
			})
		}
	}
	return nil
}

// memoryFormat returns the format for --units and --noconvert.
func (c *command) memoryFormat() func(mib int64) string {
	unit := strings.ToUpper(c.options["units"])
	if c.options.Has("noconvert") {
		unit = "M"
	}
	size := map[string]float64{"K": 1.0 / 1024, "M": 1, "G": 1 << 10, "T": 1 << 20}[unit]
	if size == 0 {
		return func(mib int64) string {
			if mib > 1024 && mib%1024 == 512 {
				return fmt.Sprintf("%.2fG", float64(mib)/1024)
			}
			return slurm.FormatMemory(mib)
		}
	}
	return func(mib int64) string {
		return strings.TrimSuffix(fmt.Sprintf("%.2f", float64(mib)/size), ".00") + unit
	}
}

// listAccountedJobs applies sacct's filters. Without jobs and times, it selects today's jobs.
func (c *command) listAccountedJobs(ctx context.Context, ids []string) ([]*job, error) {
	v, start, end := c.options, time.UnixMilli(1), c.now.Add(time.Hour)
	filter, err := c.newJobFilter("state", "accounts")
	if err == nil && (v.Has("starttime") || len(ids) == 0) {
		start, err = slurm.ParseTime(cmp.Or(v["starttime"], "today"), c.now, true)
	}
	if err == nil && v.Has("endtime") && v["endtime"] != "now" { // the servers' clocks can be ahead
		end, err = slurm.ParseTime(v["endtime"], c.now, true)
	}
	if err != nil {
		return nil, err
	}
	if len(ids) == 0 && !v.Has("allusers") {
		if err := c.onlyOwnJobs(ctx, &filter); err != nil {
			return nil, err
		}
	}
	filter.submittedBeforeMS = (end.Unix() + 1) * 1000
	return c.listJobs(ctx, &pb.ListJobsRequest{Jobs: withoutSteps(ids), FinishedSinceMs: max(1, start.UnixMilli())}, filter)
}

// records returns the rows of a job and its steps. If ids names steps of the job, it omits the others.
func (c *command) records(ctx context.Context, r record, j *job, ids []string) []*record {
	r.job, r.id, r.rawID, r.name, r.state, r.exit, r.nodeList = j, j.id(), j.rawID(), j.name(), j.state(), j.exitText(), slurm.FoldHosts(j.hosts)
	r.share, r.nodes, r.startMS, r.endMS, r.elapsed = j.share(), j.nodeCount(), j.startMS(), j.FinishedMs, j.elapsed()
	switch {
	case r.state == "COMPLETING":
		r.state = "RUNNING"
	case r.state == "CANCELLED" && j.EndReason.GetUser() == j.User:
		r.state += " by " + j.uid()
	case r.state == "CANCELLED" && j.EndReason.GetUser() != "":
		r.state += " by 0" // llmos does not know the Unix account of an operator
	}
	rows := []*record{&r}
	if c.options.Has("allocations") {
		return rows
	}
	namesStep := func(suffix string) bool {
		return slices.ContainsFunc(ids, func(id string) bool { return strings.HasPrefix(id+"$", r.id+suffix) })
	}
	if namesStep(".") {
		rows = nil
	}
	for _, s := range c.steps(ctx, j) {
		if namesStep(".") && !namesStep(stepSuffix(s)+"$") {
			continue
		}
		step := r
		step.isStep, step.id, step.rawID, step.name, step.nodeList = true, r.id+stepSuffix(s), r.rawID+stepSuffix(s), s.Name, s.Nodes
		step.share = slurm.Share{Tasks: int(s.Tasks), CPUs: int(s.Cpus), GPUs: int(s.Gpus), Memory: r.share.Memory * int64(s.NodeCount) / int64(r.nodes)}
		step.nodes, step.startMS, step.endMS, step.elapsed = int(s.NodeCount), s.StartedMs, s.EndedMs, stepRow{j, s}.elapsed()
		step.state, step.exit = stepState(j, s), fmt.Sprintf("%d:%d", s.ExitCode, s.Signal)
		rows = append(rows, &step)
	}
	return rows
}

func stepState(j *job, s *pb.SlurmStep) string {
	switch jobState := j.state(); {
	case s.EndedMs == 0:
		return "RUNNING"
	case s.Signal == slurm.OutOfMemorySignal, s.Id == slurm.BatchStep && jobState == "OUT_OF_MEMORY":
		return "OUT_OF_MEMORY"
	case s.Signal != 0 || s.Id == slurm.BatchStep && jobState != "COMPLETED" && jobState != "FAILED":
		return "CANCELLED"
	case s.ExitCode != 0:
		return "FAILED"
	}
	return "COMPLETED"
}

func (c *command) printSacctLine(columns []sacctField, value func(sacctField) string) {
	parsable, delimiter := c.options.Has("parsable", "parsable2"), cmp.Or(c.options["delimiter"], "|")
	for i, f := range columns {
		text, width := value(f), max(f.width, -f.width)
		switch {
		case parsable && i == len(columns)-1 && c.options.Has("parsable2"):
			c.printf("%s", text)
		case parsable:
			c.printf("%s%s", text, delimiter)
		case len(text) > width && text != f.name:
			c.printf("%.*s+ ", width-1, text)
		default:
			c.printf("%s ", pad(text, width, f.width > 0))
		}
	}
	c.printf("\n")
}
