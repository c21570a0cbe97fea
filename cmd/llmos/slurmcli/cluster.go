package slurmcli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// This file maps partitions, features and GPU types to the queues and nodes of llmos.

const mib = 1 << 20

// listNodes returns the nodes in the natural order of their names. The filter may be nil.
func (c *command) listNodes(ctx context.Context, filter *pb.SlurmNodeFilter) (*pb.ListNodesResponse, error) {
	resp, err := call(ctx, c, (*client.Client).ListNodes, &pb.ListNodesRequest{Slurm: filter})
	slices.SortFunc(resp.GetNodes(), func(a, b *pb.NodeView) int { return compareHosts(a.Node.Name, b.Node.Name) })
	return resp, err
}

// listPlannedNodes returns a node for each host that the pools could add. The nodes have no state, so they
// have no free resources. The result is empty if the request fails.
func (c *command) listPlannedNodes(ctx context.Context) (nodes []*pb.NodeView) {
	resp, _ := call(ctx, c, (*client.Client).ListPools, &pb.ListPoolsRequest{})
	for _, p := range resp.GetPools() {
		if p.NextNode == nil {
			continue
		}
		p.NextNode.State = pb.NodeState_NODE_STATE_UNSPECIFIED
		planned := int(p.Spec.MaxHosts)
		for _, h := range p.Hosts {
			planned -= digit(h.NodeName != "")
		}
		nodes = append(nodes, slices.Repeat([]*pb.NodeView{{Node: p.NextNode}}, max(planned, 0))...)
	}
	return nodes
}

func compareHosts(a, b string) int {
	const digits = "0123456789"
	return cmp.Or(cmp.Compare(strings.TrimRight(a, digits), strings.TrimRight(b, digits)), cmp.Compare(len(a), len(b)), cmp.Compare(a, b))
}

// partition is a leaf queue, or the nodes with one value of slurm.PartitionLabel.
type partition struct {
	name      string
	queue     *pb.Queue // nil if the partition is only a label
	isLabel   bool
	isDefault bool
	nodes     []*pb.NodeView
}

// listPartitions divides nodes into partitions. labels has the partition labels of the nodes that a
// filter has omitted, and may have others.
func (c *command) listPartitions(ctx context.Context, nodes []*pb.NodeView, labels []string) (all []*partition, _ error) {
	resp, err := call(ctx, c, (*client.Client).ListQueues, &pb.ListQueuesRequest{})
	if err != nil {
		return nil, err
	}
	labelled := map[string][]*pb.NodeView{}
	for _, name := range labels {
		labelled[name] = nil
	}
	for _, n := range nodes {
		if name := n.Node.Labels[slurm.PartitionLabel]; name != "" {
			labelled[name] = append(labelled[name], n)
		}
	}
	for _, v := range resp.Queues {
		q := v.Queue
		if slices.ContainsFunc(resp.Queues, func(other *pb.QueueView) bool { return other.Queue.Parent == q.Name }) {
			continue
		}
		p := &partition{name: q.Name, queue: q, nodes: nodes}
		if own, found := labelled[q.Name]; found {
			p.isLabel, p.nodes = true, own
			delete(labelled, q.Name)
		}
		p.nodes = slices.DeleteFunc(slices.Clone(p.nodes), func(n *pb.NodeView) bool {
			return len(n.Node.Queues) > 0 && !slices.ContainsFunc(n.Node.Queues, func(root string) bool { return strings.HasPrefix(q.Name+"/", root+"/") })
		})
		all = append(all, p)
	}
	for _, name := range slices.Sorted(maps.Keys(labelled)) {
		all = append(all, &partition{name: name, isLabel: true, nodes: labelled[name]})
	}
	return all, nil
}

func findPartition(all []*partition, name string) *partition {
	if i := slices.IndexFunc(all, func(p *partition) bool { return p.name == name }); i >= 0 {
		return all[i]
	}
	return nil
}

// nodeSelection is the set of nodes on which a job may run, and the condition that describes the set.
type nodeSelection struct {
	nodes      []*pb.NodeView
	conditions []*pb.Expr
}

func labelMatch(key string, values ...string) *pb.Expr {
	return &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: key, Values: values}}}
}

func allOf(of []*pb.Expr) *pb.Expr {
	if of = slices.DeleteFunc(of, func(e *pb.Expr) bool { return e == nil }); len(of) < 2 {
		return cmp.Or(of...)
	}
	return &pb.Expr{Expr: &pb.Expr_All{All: &pb.ExprList{Of: of}}}
}

func anyOf(of []*pb.Expr) *pb.Expr {
	if len(of) == 1 {
		return of[0]
	}
	return &pb.Expr{Expr: &pb.Expr_Any{Any: &pb.ExprList{Of: of}}}
}

func (s *nodeSelection) restrict(condition *pb.Expr, keep func(*pb.Node) bool) {
	s.conditions = append(s.conditions, condition)
	s.nodes = slices.DeleteFunc(slices.Clone(s.nodes), func(n *pb.NodeView) bool { return !keep(n.Node) })
}

// selectPartition applies --partition and --account, and returns the job's queue or "".
func (c *command) selectPartition(ctx context.Context, v slurm.Values, s *nodeSelection) (queue string, _ error) {
	names := v.List("partition")
	delete(v, "partition")
	if len(names) == 0 && v["account"] == "" {
		return "", nil
	}
	all, err := c.listPartitions(ctx, s.nodes, nil)
	if err != nil {
		return "", err
	}
	if p := findPartition(all, v["account"]); p != nil && p.queue != nil {
		queue = p.name
	}
	var labels []string
	for i, name := range names {
		switch p := findPartition(all, name); {
		case p == nil:
			return "", fmt.Errorf("invalid partition specified: %s; to list the partitions, run: llmos sinfo", name)
		case i == 0 && p.queue != nil:
			if queue, s.nodes = name, p.nodes; p.isLabel {
				labels = append(labels, name)
			}
		case p.queue == nil && len(labels) == i:
			labels = append(labels, name)
		default:
			c.notef("a job waits in only one queue, so partition %s is not used", name)
		}
	}
	if len(labels) > 0 {
		v["partition"] = strings.Join(labels, ",")
		s.restrict(labelMatch(slurm.PartitionLabel, labels...), func(n *pb.Node) bool { return slices.Contains(labels, n.Labels[slurm.PartitionLabel]) })
	}
	return queue, nil
}

// selectByName applies --nodelist and --exclude. all holds every node of the cluster.
func (s *nodeSelection) selectByName(v slurm.Values, all []*pb.NodeView, r *slurm.Resources) error {
	required, err1 := slurm.ExpandHosts(v["nodelist"])
	excluded, err2 := slurm.ExpandHosts(v["exclude"])
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	isUnknown := func(name string) bool {
		return !slices.ContainsFunc(all, func(n *pb.NodeView) bool { return n.Node.Name == name })
	}
	if named := slices.Concat(required, excluded); slices.ContainsFunc(named, isUnknown) {
		//lint:ignore ST1005 Slurm's words
		return fmt.Errorf("Invalid node name specified: %s; to list the nodes, run: llmos sinfo -N", named[slices.IndexFunc(named, isUnknown)])
	}
	if len(excluded) > 0 {
		s.restrict(&pb.Expr{Expr: &pb.Expr_Not{Not: labelMatch("node", excluded...)}}, func(n *pb.Node) bool { return !slices.Contains(excluded, n.Name) })
	}
	if required = slices.Compact(slices.Sorted(slices.Values(required))); len(required) == 0 {
		return nil
	}
	if r.MinNodes > len(required) { // a condition cannot require only some nodes, so select the others now
		required = append(required, s.leastBusy(r.MinNodes-len(required), required)...)
	}
	if r.MinNodes == 0 {
		r.MinNodes, r.MaxNodes = len(required), len(required)
	}
	s.restrict(labelMatch("node", required...), func(n *pb.Node) bool { return slices.Contains(required, n.Name) })
	return nil
}

// leastBusy returns the names of up to n nodes with the most free resources, except the given nodes.
func (s *nodeSelection) leastBusy(n int, except []string) (names []string) {
	free := func(n *pb.NodeView) []int {
		c := capacityOf(n, nil)
		return []int{digit(slurm.IsSchedulable(n.Node)), c.Free.GPUs, c.Total.GPUs, c.Free.CPUs}
	}
	for _, node := range slices.SortedStableFunc(slices.Values(s.nodes), func(a, b *pb.NodeView) int { return slices.Compare(free(b), free(a)) }) {
		if len(names) < n && node.Node.State != pb.NodeState_NODE_STATE_UNSPECIFIED && !slices.Contains(except, node.Node.Name) {
			names = append(names, node.Node.Name)
		}
	}
	return names
}

// featureLabel returns the label or GPU model that gives a node a feature.
func featureLabel(n *pb.Node, feature string) (key, value string, found bool) {
	for _, key := range slices.Sorted(maps.Keys(n.Labels)) {
		if value := n.Labels[key]; value == feature || key+"="+value == feature || key == feature && (value == "" || value == "true") {
			return key, value, true
		}
	}
	for _, d := range n.Devices {
		if slurm.MatchesGPUType(feature, d.Model) {
			return "gpu_model", d.Model, true
		}
	}
	return "", "", false
}

// selectByFeatures applies --constraint, in which & binds less tightly than |.
func (s *nodeSelection) selectByFeatures(constraint string, all []*pb.NodeView) error {
	for _, group := range strings.FieldsFunc(constraint, func(r rune) bool { return r == '&' || r == ',' }) {
		features := strings.Split(strings.Trim(group, "()"), "|")
		if strings.ContainsAny(strings.Trim(group, "()"), "*[]()!") || strings.Count(group, "(") != strings.Count(group, ")") {
			return fmt.Errorf("llmos does not support --constraint=%s; combine features only as in a&(b|c), or use #LLMOS where", constraint)
		}
		seen := map[[2]string]bool{}
		var matches []*pb.Expr
		for _, feature := range features {
			for _, n := range all {
				if key, value, found := featureLabel(n.Node, feature); found && !seen[[2]string{key, value}] {
					seen[[2]string{key, value}], matches = true, append(matches, labelMatch(key, value))
				}
			}
		}
		if len(matches) == 0 {
			//lint:ignore ST1005 Slurm's words
			return fmt.Errorf("Invalid feature specification: no node has the label or GPU model %s", group)
		}
		s.restrict(anyOf(matches), func(n *pb.Node) bool {
			return slices.ContainsFunc(features, func(feature string) bool { _, _, found := featureLabel(n, feature); return found })
		})
	}
	return nil
}

// gpuModels returns the models in the selection that a GPU type names.
func (s *nodeSelection) gpuModels(gpuType string) ([]string, error) {
	models := map[string]bool{}
	for _, n := range s.nodes {
		for _, d := range wholeGPUs(n.Node) {
			models[d.Model] = true
		}
	}
	all := slices.Sorted(maps.Keys(models))
	matching := slices.DeleteFunc(slices.Clone(all), func(model string) bool { return !slurm.MatchesGPUType(gpuType, model) })
	if len(matching) == 0 {
		return nil, fmt.Errorf("no suitable node has GPUs of type %s; the available models are: %s", gpuType, cmp.Or(strings.Join(all, ", "), "none"))
	}
	return matching, nil
}

func wholeGPUs(n *pb.Node) []*pb.Device {
	return slices.DeleteFunc(slices.Clone(n.Devices), func(d *pb.Device) bool { return d.MigProfile != "" || d.Kind == "tpu" })
}

func isAllocated(n *pb.NodeView, d *pb.Device) bool {
	return slices.ContainsFunc(n.Account.GetDevices(), func(a *pb.DeviceAccount) bool { return a.DeviceId == d.Id && a.ShareAllocated > 0 })
}

// capacityOf returns a node's resources. It counts only the GPUs of the given models, or all GPUs.
func capacityOf(n *pb.NodeView, models []string) slurm.Capacity {
	node, account := n.Node, n.Account
	c := slurm.Capacity{Total: slurm.Share{CPUs: int(node.CpuMilli / 1000), Memory: node.MemoryBytes / mib},
		Free: slurm.Share{CPUs: int((node.CpuMilli - account.GetCpuAllocated()) / 1000), Memory: (node.MemoryBytes - account.GetMemoryAllocated()) / mib}}
	for _, d := range wholeGPUs(node) {
		if len(models) == 0 || slices.Contains(models, d.Model) {
			if c.Total.GPUs++; !isAllocated(n, d) {
				c.Free.GPUs++
			}
		}
	}
	return c
}
