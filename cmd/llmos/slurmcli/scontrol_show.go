package slurmcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"llmos/proto/client"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/slurm"
)

// show implements "scontrol show ENTITY [NAME]".
func (c *command) show(ctx context.Context, args []string) error {
	entity, name, _ := strings.Cut(cmp.Or(args...), "=")
	if len(args) > 1 {
		name = args[1]
	}
	switch strings.TrimSuffix(strings.ToLower(entity), "s") {
	case "hostname":
		hosts, err := slurm.ExpandHosts(cmp.Or(name, c.env["SLURM_JOB_NODELIST"], c.env["SLURM_NODELIST"]))
		if err == nil && len(hosts) == 0 {
			err = errors.New("host list is empty")
		}
		for _, host := range hosts {
			c.printf("%s\n", safeField(host))
		}
		return err
	case "hostlist", "hostlistsorted":
		hosts, err := slurm.ExpandHosts(name)
		if strings.HasSuffix(entity, "sorted") {
			slices.SortFunc(hosts, compareHosts)
		}
		if err == nil {
			c.printf("%s\n", safeField(slurm.FoldHosts(hosts)))
		}
		return err
	case "job", "jobid":
		return c.showJobs(ctx, name)
	case "step":
		return c.showSteps(ctx, name)
	case "node", "nodename":
		return c.showNodes(ctx, name)
	case "partition", "part", "partitionname":
		return c.showPartitions(ctx, name)
	case "config", "conf":
		return c.showConfig(ctx)
	}
	return fmt.Errorf("llmos does not support scontrol show %s; it shows job, step, node, partition, config, hostnames and hostlist", entity)
}

// printRecord prints the lines of one entity. It omits empty lines.
func (c *command) printRecord(lines ...string) {
	lines = slices.DeleteFunc(lines, func(line string) bool { return line == "" })
	for i, line := range lines {
		lines[i] = safeField(line)
	}
	if c.options.Has("oneliner") {
		c.printf("%s\n", strings.Join(lines, " "))
	} else {
		c.printf("%s\n\n", strings.Join(lines, "\n   "))
	}
}

// labelled returns "key=value", or "" if value is empty.
func labelled(key, value string) string {
	if value == "" {
		return ""
	}
	return key + "=" + value
}

func digit(on bool) int {
	if on {
		return 1
	}
	return 0
}

func (c *command) showJobs(ctx context.Context, name string) error {
	ids, err := expandJobIDs(name)
	if err != nil {
		return err
	}
	jobs, err := c.listRecentJobs(ctx, ids, true, jobFilter{})
	if err == nil && len(jobs) == 0 {
		c.printf("No jobs in the system\n")
	}
	for _, j := range collapseArrays(jobs) {
		c.printRecord(describeJob(j)...)
	}
	return err
}

func describeJob(j *job) []string {
	first, share, spec := "JobId="+j.rawID(), j.share(), j.Spec.Slurm
	if j.array != nil {
		first += fmt.Sprintf(" ArrayJobId=%s ArrayTaskId=%s", j.arrayID(), j.arrayIndex())
	}
	memoryKey, stdin := "MinMemoryNode", ""
	if j.option("mem-per-cpu") != "" {
		memoryKey = "MinMemoryCPU"
	}
	if spec.GetBatch() {
		stdin = cmp.Or(j.option("input"), "/dev/null")
	}
	stdout, stderr := j.outputPaths()
	return []string{
		first + " JobName=" + j.name(),
		fmt.Sprintf("UserId=%s(%s) GroupId=%s(%s) MCS_label=N/A", j.user, j.uid(), j.groupName(), j.gid()),
		fmt.Sprintf("Priority=%d Nice=%s Account=%s QOS=%s", j.priority(), j.nice(), orNull(j.option("account")), j.qos()),
		fmt.Sprintf("JobState=%s Reason=%s Dependency=%s", j.state(), j.reasonText(), j.dependency()),
		fmt.Sprintf("Requeue=%d Restarts=%d BatchFlag=%d Reboot=0 ExitCode=%s", digit(!j.Spec.NoRequeue), j.restarts(), digit(spec.GetBatch()), j.exitText()),
		fmt.Sprintf("RunTime=%s TimeLimit=%s TimeMin=N/A", slurm.FormatLongDuration(j.elapsed()), formatLimit(j.limit(), j.limit(), slurm.FormatLongDuration)),
		fmt.Sprintf("SubmitTime=%s EligibleTime=%s", formatTime(j.SubmittedMs, "Unknown"), formatTime(max(j.ReadyMs, j.RetryMs), "Unknown")),
		fmt.Sprintf("StartTime=%s EndTime=%s Deadline=N/A", formatTime(j.expectedStartMS(), "Unknown"), formatTime(j.endMS(), "Unknown")),
		fmt.Sprintf("Partition=%s AllocNode:Sid=%s:0", j.partition(), spec.GetSubmitHost()),
		fmt.Sprintf("ReqNodeList=%s ExcNodeList=%s", orNull(j.option("nodelist")), orNull(j.option("exclude"))),
		"NodeList=" + orNull(slurm.FoldHosts(j.hosts)),
		labelled("BatchHost", cmp.Or(j.hosts...)),
		fmt.Sprintf("NumNodes=%d NumCPUs=%d NumTasks=%d CPUs/Task=%s ReqB:S:C:T=0:0:*:*", j.nodeCount(), share.CPUs, share.Tasks, cmp.Or(j.option("cpus-per-task"), "1")),
		"TRES=" + tres(share, j.nodeCount()),
		fmt.Sprintf("MinCPUsNode=%d %s=%s MinTmpDiskNode=0", j.minCPUs(), memoryKey, j.minMemory()),
		"Features=" + orNull(j.option("constraint")) + " DelayBoot=00:00:00",
		labelled("Reservation", j.Spec.Reservation),
		"Command=" + j.command(),
		"WorkDir=" + j.workDir(),
		labelled("Comment", j.option("comment")),
		labelled("StdErr", stderr), labelled("StdIn", stdin), labelled("StdOut", stdout),
		labelled("TresPerNode", j.gresPerNode()),
	}
}

func (c *command) showSteps(ctx context.Context, name string) error {
	ids, err := expandJobIDs(name)
	if err != nil {
		return err
	}
	jobs, err := c.listRecentJobs(ctx, ids, false, jobFilter{})
	for _, r := range c.runningSteps(ctx, jobs) {
		if id, s := r.job.id()+stepSuffix(r.step), r.step; !strings.Contains(name, ".") || slices.Contains(ids, id) {
			c.printRecord(fmt.Sprintf("StepId=%s UserId=%s StartTime=%s TimeLimit=UNLIMITED", id, r.job.uid(), formatTime(s.StartedMs, "Unknown")),
				fmt.Sprintf("State=RUNNING Partition=%s NodeList=%s", r.job.partition(), s.Nodes),
				fmt.Sprintf("Nodes=%d CPUs=%d Tasks=%d Name=%s Network=(null)", s.NodeCount, s.Cpus, s.Tasks, s.Name))
		}
	}
	return err
}

func (c *command) showNodes(ctx context.Context, list string) error {
	hosts, err := slurm.ExpandHosts(list)
	if err != nil {
		return err
	}
	nodes, partitions, err := c.describePartitions(ctx, &pb.SlurmNodeFilter{Nodes: validUTF8(hosts)})
	if err != nil {
		return err
	}
	for _, host := range hosts {
		if !slices.ContainsFunc(nodes, func(n *pb.NodeView) bool { return n.Node.Name == host }) {
			c.printf("Node %s not found\n", safeField(host))
			return exitCode(1)
		}
	}
	for _, n := range nodes {
		if len(hosts) == 0 || slices.Contains(hosts, n.Node.Name) {
			c.printRecord(describeNode(n, partitions)...)
		}
	}
	return nil
}

func describeNode(n *pb.NodeView, partitions []*partition) []string {
	var names []string
	for _, p := range partitions {
		if slices.Contains(p.nodes, n) {
			names = append(names, p.name)
		}
	}
	c, node := capacityOf(n, nil), n.Node
	used := slurm.Share{CPUs: c.Total.CPUs - c.Free.CPUs, GPUs: c.Total.GPUs - c.Free.GPUs, Memory: c.Total.Memory - c.Free.Memory}
	allocated := ""
	if n.Tasks > 0 {
		allocated = tres(used, 0)
	}
	state, _ := slurm.NodeState(n)
	state = cmp.Or(map[string]string{"drained": "IDLE+DRAIN", "draining": "MIXED+DRAIN", "down*": "DOWN+NOT_RESPONDING"}[state], strings.ToUpper(state))
	return []string{
		"NodeName=" + node.Name + " CoresPerSocket=1",
		fmt.Sprintf("CPUAlloc=%d CPUEfctv=%d CPUTot=%[2]d CPULoad=N/A", used.CPUs, c.Total.CPUs),
		"AvailableFeatures=" + nodeFeatures(node),
		"ActiveFeatures=" + nodeFeatures(node),
		"Gres=" + nodeGres(n, false),
		fmt.Sprintf("NodeAddr=%s NodeHostName=%s Version=%s", rankaddr.Host(node), cmp.Or(node.Host, node.Name), slurm.Version),
		fmt.Sprintf("RealMemory=%d AllocMem=%d FreeMem=%d Sockets=%d Boards=1", c.Total.Memory, used.Memory, c.Free.Memory, c.Total.CPUs),
		"State=" + state + " ThreadsPerCore=1 TmpDisk=0 Weight=1 Owner=N/A MCS_label=N/A",
		"Partitions=" + strings.Join(names, ","),
		"CfgTRES=" + tres(c.Total, 0),
		"AllocTRES=" + allocated,
		labelled("Reason", nodeReason(node)),
	}
}

func (c *command) showPartitions(ctx context.Context, name string) error {
	filter := &pb.SlurmNodeFilter{}
	if name != "" {
		filter.Partitions = validUTF8([]string{name})
	}
	_, partitions, err := c.describePartitions(ctx, filter)
	if err == nil && name != "" && findPartition(partitions, name) == nil {
		c.printf("Partition %s not found\n", safeField(name))
		return exitCode(1)
	}
	for _, p := range partitions {
		if name != "" && name != p.name {
			continue
		}
		var total slurm.Share
		for _, n := range p.nodes {
			s := capacityOf(n, nil).Total
			total = slurm.Share{CPUs: total.CPUs + s.CPUs, GPUs: total.GPUs + s.GPUs, Memory: total.Memory + s.Memory}
		}
		c.printRecord("PartitionName="+p.name, "AllowGroups=ALL AllowAccounts=ALL AllowQos=ALL",
			"AllocNodes=ALL Default="+[]string{"NO", "YES"}[digit(p.isDefault)]+" QoS=N/A", "DefaultTime=NONE DisableRootJobs=NO ExclusiveUser=NO GraceTime=0 Hidden=NO",
			"MaxNodes=UNLIMITED MaxTime=UNLIMITED MinNodes=0 LLN=NO MaxCPUsPerNode=UNLIMITED", "Nodes="+orNull(foldNodes(p.nodes)),
			fmt.Sprintf("State=%s TotalCPUs=%d TotalNodes=%d SelectTypeParameters=NONE", strings.ToUpper(p.availability()), total.CPUs, len(p.nodes)),
			"DefMemPerNode=UNLIMITED MaxMemPerNode=UNLIMITED", "TRES="+tres(total, len(p.nodes)))
	}
	return err
}

// showConfig prints the settings that Slurm's clients read.
func (c *command) showConfig(ctx context.Context) error {
	status, err := call(ctx, c, (*client.Client).GetStatus, &pb.GetStatusRequest{Local: true})
	if err != nil {
		return err
	}
	c.printf("Configuration data as of %s\n", c.now.Format(slurm.TimeLayout))
	for _, s := range [][2]any{{"AccountingStorageEnforce", "none"}, {"AccountingStorageType", "accounting_storage/slurmdbd"}, {"ClusterName", safeField(status.Name)}, {"GresTypes", "gpu"},
		{"JobRequeue", 1}, {"KillWait", fmt.Sprint(stopGrace.Seconds(), " sec")}, {"MaxArraySize", limits.ArraySize}, {"MaxTasksPerNode", slurm.MaxTasksPerNode},
		{"MinJobAge", fmt.Sprint(minJobAge.Seconds(), " sec")}, {"MpiDefault", "none"}, {"SelectType", "select/cons_tres"}, {"SelectTypeParameters", "CR_CPU_MEMORY"}, {"SLURM_VERSION", slurm.Version}} {
		c.printf("%-23s = %v\n", s[0], s[1])
	}
	return nil
}
