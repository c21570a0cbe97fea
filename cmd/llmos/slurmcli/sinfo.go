package slurmcli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/slurm"
	"llmos/server/jobinput"
)

func nodeReason(n *pb.Node) string {
	if n.State != pb.NodeState_NODE_STATE_READY {
		return "Not responding"
	}
	return cmp.Or(n.Drain.GetReason(), n.Unfit)
}

// nodeGres returns a node's GPUs by model, such as gpu:h100-80gb:8. With used, it counts only the
// allocated GPUs.
func nodeGres(n *pb.NodeView, used bool) string {
	counts := map[string]int{}
	for _, d := range wholeGPUs(n.Node) {
		model := strings.ToLower(strings.NewReplacer(" ", "_", ":", "_", ",", "_").Replace(d.Model))
		if counts[model] += 0; !used || isAllocated(n, d) {
			counts[model]++
		}
	}
	var parts []string
	for _, model := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("gpu:%s:%d", model, counts[model]))
	}
	return orNull(strings.Join(parts, ","))
}

func nodeFeatures(n *pb.Node) string {
	return orNull(strings.Join(slurm.Env(n.Labels).Entries(), ","))
}

// nodeGroup is a row of sinfo: the nodes of a partition that agree in all other columns.
type nodeGroup struct {
	*partition
	members []*pb.NodeView
}

// counts returns the allocated, idle, other and total amounts of the group's nodes or CPUs.
func (g *nodeGroup) counts(cpus bool) string {
	var allocated, idle, total int
	for _, n := range g.members {
		size, free := 1, 1-min(1, int(n.Tasks))
		if c := capacityOf(n, nil); cpus {
			size, free = c.Total.CPUs, c.Free.CPUs
		}
		if allocated, total = allocated+size-free, total+size; slurm.IsSchedulable(n.Node) {
			idle += free
		}
	}
	return fmt.Sprintf("%d/%d/%d/%d", allocated, idle, total-allocated-idle, total)
}

// summedLetters are the fields of sinfo that describe all nodes of a row together.
const summedLetters = "ACDFN"

func sinfoFields() []field[*nodeGroup] {
	first := func(value func(n *pb.NodeView) string) func(*nodeGroup) string {
		return func(g *nodeGroup) string {
			if len(g.members) == 0 {
				return "n/a"
			}
			return value(g.members[0])
		}
	}
	number := func(value func(c slurm.Capacity) int64) func(*nodeGroup) string {
		return first(func(n *pb.NodeView) string { return strconv.FormatInt(value(capacityOf(n, nil)), 10) })
	}
	cpus, text := number(func(c slurm.Capacity) int64 { return int64(c.Total.CPUs) }), constant[*nodeGroup]
	return []field[*nodeGroup]{
		{'a', "available", "AVAIL", func(g *nodeGroup) string { return g.availability() }},
		{'A', "nodeai", "NODES(A/I)", func(g *nodeGroup) string { return strings.Join(strings.Split(g.counts(false), "/")[:2], "/") }},
		{'b', "features_act", "ACTIVE_FEATURES", first(func(n *pb.NodeView) string { return nodeFeatures(n.Node) })},
		{'c', "cpus", "CPUS", cpus},
		{'C', "cpusstate", "CPUS(A/I/O/T)", func(g *nodeGroup) string { return g.counts(true) }},
		{'d', "disk", "TMP_DISK", text("0")},
		{'D', "nodes", "NODES", func(g *nodeGroup) string { return strconv.Itoa(len(g.members)) }},
		{'e', "freemem", "FREE_MEM", number(func(c slurm.Capacity) int64 { return c.Free.Memory })},
		{'E', "reason", "REASON", first(func(n *pb.NodeView) string { return cmp.Or(nodeReason(n.Node), "none") })},
		{'f', "features", "AVAIL_FEATURES", first(func(n *pb.NodeView) string { return nodeFeatures(n.Node) })},
		{'F', "nodeaiot", "NODES(A/I/O/T)", func(g *nodeGroup) string { return g.counts(false) }},
		{'g', "groups", "GROUPS", text("all")},
		{'G', "gres", "GRES", first(func(n *pb.NodeView) string { return nodeGres(n, false) })},
		{'h', "oversubscribe", "OVERSUBSCRIBE", text("NO")},
		{'H', "timestamp", "TIMESTAMP", first(func(n *pb.NodeView) string { return formatTime(n.Node.Drain.GetSinceMs(), "Unknown") })},
		{'l', "time", "TIMELIMIT", text("infinite")},
		{'L', "defaulttime", "DEFAULTTIME", text("n/a")},
		{'m', "memory", "MEMORY", number(func(c slurm.Capacity) int64 { return c.Total.Memory })},
		{'n', "nodehost", "HOSTNAMES", first(func(n *pb.NodeView) string { return n.Node.Name })},
		{'N', "nodelist", "NODELIST", func(g *nodeGroup) string { return foldNodes(g.members) }},
		{'o', "nodeaddr", "NODE_ADDR", first(func(n *pb.NodeView) string { return rankaddr.Host(n.Node) })},
		{'O', "cpusload", "CPU_LOAD", text("N/A")},
		{'P', "partition", "PARTITION", func(g *nodeGroup) string {
			if g.isDefault {
				return g.name + "*"
			}
			return g.name
		}},
		{'r', "root", "ROOT", text("no")},
		{'R', "partitionname", "PARTITION", func(g *nodeGroup) string { return g.name }},
		{'s', "size", "JOB_SIZE", text("1-infinite")},
		{'t', "statecompact", "STATE", first(func(n *pb.NodeView) string { _, short := slurm.NodeState(n); return short })},
		{'T', "statelong", "STATE", first(func(n *pb.NodeView) string { long, _ := slurm.NodeState(n); return long })},
		{'u', "user", "USER", first(func(n *pb.NodeView) string { return cmp.Or(n.Node.Drain.GetUser(), "Unknown") })},
		{'w', "weight", "WEIGHT", text("1")},
		{'X', "sockets", "SOCKETS", cpus},
		{'Y', "cores", "CORES", text("1")},
		{'z', "socketcorethread", "S:C:T", func(g *nodeGroup) string { return cpus(g) + ":1:1" }},
		{'Z', "threads", "THREADS", text("1")},
		{0, "allocmem", "ALLOCMEM", number(func(c slurm.Capacity) int64 { return c.Total.Memory - c.Free.Memory })},
		{0, "gresused", "GRES_USED", first(func(n *pb.NodeView) string { return nodeGres(n, true) })},
	}
}

func foldNodes(nodes []*pb.NodeView) string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = n.Node.Name
	}
	return slurm.FoldHosts(names)
}

func (p *partition) availability() string {
	if p.queue.GetHeld() {
		return "down"
	}
	return "up"
}

// describePartitions returns the nodes that listNodes returns for filter, and all partitions with those
// nodes. It marks the caller's default partition.
func (c *command) describePartitions(ctx context.Context, filter *pb.SlurmNodeFilter) ([]*pb.NodeView, []*partition, error) {
	listed, err := c.listNodes(ctx, filter)
	if err != nil {
		return nil, nil, err
	}
	partitions, err := c.listPartitions(ctx, listed.Nodes, listed.PartitionLabels)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	queue, err := c.cluster.DefaultQueue(ctx)
	if p := findPartition(partitions, cmp.Or(queue, jobinput.DefaultQueueName)); p != nil {
		p.isDefault = true
	}
	return listed.Nodes, partitions, err
}

// sinfoFormat returns the default format for the options, with columns that fit the longest names.
func (c *command) sinfoFormat(nodes []*pb.NodeView, partitions []*partition) string {
	partitionWidth, nodeWidth := len("PARTITION"), len("NODELIST ")
	for _, p := range partitions {
		partitionWidth = max(partitionWidth, len(p.name)+1)
	}
	for _, n := range nodes {
		nodeWidth = max(nodeWidth, len(n.Node.Name))
	}
	format := "%#P %.5a %.10l %.6D %.6t %N"
	switch v := c.options; {
	case v.Has("list-reasons"):
		format = "%20E %9u %19H %N"
	case v.Has("summarize"):
		format = "%#P %.5a %.10l %.16F %N"
	case v.Has("Node") && v.Has("long"):
		format = "%#N %.6D %.9P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E"
	case v.Has("Node"):
		format = "%#N %.6D %.9P %6t"
	case v.Has("long"):
		format = "%#P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N"
	}
	return strings.NewReplacer("#P", strconv.Itoa(partitionWidth)+"P", "#N", strconv.Itoa(nodeWidth)+"N").Replace(cmp.Or(c.options["format"], format))
}

func (c *command) sinfo(ctx context.Context) error {
	v, fields := c.options, sinfoFields()
	hosts, err := slurm.ExpandHosts(v["nodes"])
	if err != nil {
		return err
	}
	filter := &pb.SlurmNodeFilter{
		Nodes:         validUTF8(hosts),
		Partitions:    validUTF8(v.List("partition")),
		States:        validUTF8(v.List("states")),
		Dead:          v.Has("dead"),
		Responding:    v.Has("responding"),
		Unschedulable: v.Has("list-reasons"),
	}
	nodes, partitions, err := c.describePartitions(ctx, filter)
	if err != nil {
		return err
	}
	format := c.sinfoFormat(nodes, partitions)
	if v.Has("format") {
		v["format"] = format
	}
	t, err := chooseTable(c, format, fields)
	if err != nil {
		return err
	}
	var rows []*nodeGroup
	byKey := map[string]*nodeGroup{}
	for _, p := range partitions {
		if names := v.List("partition"); len(names) > 0 && !slices.Contains(names, p.name) {
			continue
		}
		if len(p.nodes) == 0 && !v.Has("Node", "list-reasons", "nodes", "states", "dead", "responding") {
			rows = append(rows, &nodeGroup{partition: p})
		}
		for _, n := range p.nodes {
			row := &nodeGroup{p, []*pb.NodeView{n}}
			key := c.groupKey(t, row)
			if group := byKey[key]; group == nil {
				byKey[key], rows = row, append(rows, row)
			} else if !slices.Contains(group.members, n) {
				group.members = append(group.members, n)
			}
		}
	}
	if v.Has("Node") {
		slices.SortStableFunc(rows, func(a, b *nodeGroup) int { return compareHosts(a.members[0].Node.Name, b.members[0].Node.Name) })
	}
	if err := sortRows(rows, v["sort"], fields); err != nil {
		return err
	}
	if v.Has("long") && !v.Has("noheader") {
		c.printf("%s\n", c.now.Format(time.ANSIC))
	}
	t.print(c, rows)
	return nil
}

// groupKey returns a text that is equal for the single-node rows that sinfo merges.
func (c *command) groupKey(t table[*nodeGroup], row *nodeGroup) string {
	var key []string
	if c.options.Has("Node") {
		key = append(key, row.name, row.members[0].Node.Id)
	}
	for _, col := range t.columns {
		if col.letter == 0 || !strings.Contains(summedLetters, string(col.letter)) {
			key = append(key, col.value(row))
		}
	}
	return strings.Join(key, "\x00")
}
