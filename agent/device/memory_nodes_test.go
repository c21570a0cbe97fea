package device

import (
	"context"
	"log/slog"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// memoryNodeProber is a Prober that reports only NUMA nodes of device memory.
type memoryNodeProber []int

func (memoryNodeProber) Name() string                                { return "memory nodes" }
func (memoryNodeProber) Probe(context.Context) ([]*pb.Device, error) { return nil, nil }
func (p memoryNodeProber) MemoryNodes() []int                        { return p }

func TestHostMemoryExcludesNUMANodesOfGPUs(t *testing.T) {
	const nodes = "sys/devices/system/node/"
	root := newFakeRootFS(t, map[string]string{
		"proc/meminfo":          "MemTotal:       10485760 kB\n",
		nodes + "node0/cpulist": "0-71\n", nodes + "node0/meminfo": "Node 0 MemTotal:       6291456 kB\n",
		nodes + "node2/cpulist": "\n", nodes + "node2/meminfo": "Node 2 MemTotal:       2097152 kB\n",
		nodes + "node10/cpulist": "\n", nodes + "node10/meminfo": "Node 10 MemTotal:       2097152 kB\n",
	})
	for _, c := range []struct {
		name              string
		nodes             memoryNodeProber
		limitGiB, wantGiB int64
	}{
		{"no GPU nodes", nil, 10, 10},
		{"two GPU nodes", []int{2, 10}, 10, 6},
		{"cgroup limit below the host's memory", []int{2, 10}, 5, 5},
		{"cgroup limit above the host's memory", []int{2, 10}, 8, 6},
		{"node with CPUs and unknown node", []int{0, 7}, 10, 10},
	} {
		poller := NewPoller("n-1", []Prober{c.nodes}, slog.New(slog.DiscardHandler))
		poller.root, poller.host = root, HostInfo{MemoryBytes: c.limitGiB << 30}
		if got := poller.Poll(t.Context()).Host.MemoryBytes; got != c.wantGiB<<30 {
			t.Errorf("%s: the host has %d bytes, want %d GiB", c.name, got, c.wantGiB)
		}
	}
}
