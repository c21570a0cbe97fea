package simulate

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

// Node describes one node of a simulated cluster.
type Node struct {
	Name        string
	CPUMilli    int64
	MemoryBytes int64
	GPUs        int
	Model       string
}

// CPU and memory per GPU for the nodes of a cluster shape. The amounts are large, so that GPUs run
// out first. A node without GPUs gets the amounts for one GPU.
const (
	cpuMilliPerGPU    = 16_000
	memoryBytesPerGPU = 256 << 30
)

// The maximum size of a simulated cluster. The simulator keeps a record for every device.
const (
	maxNodes       = 100_000
	maxClusterGPUs = 1_000_000
)

var nodeColumns = []string{"sn", "cpu_milli", "memory_mib", "gpu", "model"}

// ReadNodes reads a node list in openb's CSV format, with the columns sn, cpu_milli, memory_mib,
// gpu (device count) and model. Errors are as for ReadTrace.
func ReadNodes(name string, r io.Reader) ([]Node, error) {
	_, rest, err := peekFirstByte(name, r)
	if err != nil {
		return nil, err
	}
	t, err := newCSVReader(name, rest, func(header []string) bool { // one column is enough; missing columns are reported below
		return slices.ContainsFunc(nodeColumns, func(c string) bool { return slices.Contains(header, c) })
	})
	if err != nil {
		return nil, err
	}
	const hint = "use the columns sn,cpu_milli,memory_mib,gpu,model, or specify a cluster shape such as 64x8xH100-80GB"
	if t.header == nil {
		return nil, t.unknownHeaderError(hint)
	}
	for _, c := range nodeColumns {
		if !t.hasColumns(c) {
			return nil, invalidAtf(name, t.line, c, "this column is missing, but a node list requires it").Hint(hint)
		}
	}
	var nodes []Node
	for {
		more, err := t.nextRow()
		if err == nil && !more && len(nodes) == 0 {
			return nil, invalidAtf(name, t.line, "", "the node list is empty").Hint("add one line per node below the header, or specify a cluster shape such as 64x8xH100-80GB")
		}
		if err != nil || !more {
			return nodes, err
		}
		if len(nodes) >= maxNodes {
			return nil, limitErrorf(name, t.line, "the file has more than %d nodes", maxNodes).Hint("simulate a subset of the nodes")
		}
		n, err := t.parseNode()
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
	}
}

func (r *csvReader) parseNode() (n Node, err error) {
	if n.Name, err = r.nameField("sn"); err != nil {
		return n, err
	}
	if n.CPUMilli, err = r.intField("cpu_milli", 1, maxCPUMilli); err != nil {
		return n, err
	}
	memory, err := r.intField("memory_mib", 1, maxMemoryBytes>>20)
	if err != nil {
		return n, err
	}
	n.MemoryBytes = memory << 20
	gpus, err := r.intField("gpu", 0, 1024)
	if err != nil {
		return n, err
	}
	n.GPUs = int(gpus)
	n.Model, err = r.nameField("model")
	return n, err
}

var clusterShapePattern = lazyregexp.New(`^([0-9]{1,6})x([0-9]{1,4})(?:x([A-Za-z0-9._-]+))?$`)

// IsClusterShape reports whether text is a cluster shape, such as 64x8xH100-80GB, rather than a
// file name.
func IsClusterShape(text string) bool { return clusterShapePattern().MatchString(text) }

// ParseClusterShape returns the nodes of a shape of the form NODESxGPUSxMODEL, such as
// 64x8xH100-80GB. The model is optional.
func ParseClusterShape(text string) ([]Node, error) {
	m := clusterShapePattern().FindStringSubmatch(text)
	if m == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid cluster shape %s", quoteTruncated(text)).
			Hint("use NODESxGPUSxMODEL, such as 64x8xH100-80GB").At("nodes", 0)
	}
	count, _ := strconv.Atoi(m[1]) // cannot fail, as the pattern limits the digits
	gpus, _ := strconv.Atoi(m[2])
	if count < 1 || count > maxNodes || gpus > 1024 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot simulate a cluster of %d nodes with %d GPUs each", count, gpus).
			Hint("use 1 to %d nodes with at most 1024 GPUs each", maxNodes).At("nodes", 0)
	}
	model := m[3]
	if model == "" {
		model = "gpu"
	}
	nodes := make([]Node, count)
	for i := range nodes {
		nodes[i] = Node{Name: fmt.Sprintf("node-%05d", i), GPUs: gpus, Model: model,
			CPUMilli: cpuMilliPerGPU * int64(max(1, gpus)), MemoryBytes: memoryBytesPerGPU * int64(max(1, gpus))}
	}
	return nodes, nil
}

// CheckClusterSize returns an error if ScaleCluster(nodes, factor) would be too large to simulate.
func CheckClusterSize(nodes []Node, factor float64) error {
	gpus := 0
	for _, n := range nodes {
		gpus += n.GPUs
	}
	scaledNodes, scaledGPUs := math.Round(float64(len(nodes))*factor), math.Round(float64(gpus)*factor)
	if scaledNodes > maxNodes || scaledGPUs > maxClusterGPUs {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a cluster of %.0f nodes and %.0f GPUs is too large to simulate", scaledNodes, scaledGPUs).
			Hint("the limits are %d nodes and %d GPUs; reduce --nodes or --scale-nodes", maxNodes, maxClusterGPUs).At("nodes", 0)
	}
	return nil
}

// ScaleCluster returns a cluster that is factor times as large, rounded to whole nodes and with at
// least one node. Nodes are dropped or repeated evenly across the list, which preserves the mix of
// node types.
func ScaleCluster(nodes []Node, factor float64) []Node {
	n := max(1, int(float64(len(nodes))*factor+0.5))
	out := make([]Node, n)
	seen := map[string]int{}
	for i := range out {
		out[i] = nodes[i*len(nodes)/n]
		if again := seen[out[i].Name]; again > 0 {
			seen[out[i].Name]++
			out[i].Name = fmt.Sprintf("%s+%d", out[i].Name, again)
			continue
		}
		seen[out[i].Name] = 1
	}
	return out
}
