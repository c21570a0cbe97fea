package taskconventions_test

import (
	"testing"

	"llmos/proto/taskconventions"
)

const gib = 1 << 30

func TestGPUShareGrowsToCoverRequestedGPUMemory(t *testing.T) {
	for _, c := range []struct {
		share            int32
		memory, capacity int64
		want             int32
	}{
		{250, 0, 80 * gib, 250},
		{250, 8 * gib, 80 * gib, 250},
		{100, 70 * gib, 80 * gib, 875},
		{100, 90 * gib, 80 * gib, 1000},
		{100, 1 << 62, 1<<62 + 1, 999}, // the calculation must not overflow
	} {
		if got := taskconventions.EffectiveGPUShare(c.share, c.memory, c.capacity); got != c.want {
			t.Errorf("EffectiveGPUShare(%d, %d, %d) = %d, want %d", c.share, c.memory, c.capacity, got, c.want)
		}
	}
}

func TestLargeCPUOrMemoryRequestCountsAsOccupyingGPUs(t *testing.T) {
	host, laptop := taskconventions.NodeCapacity{CPU: 128_000, Memory: 1024 * gib, GPUs: 8}, taskconventions.NodeCapacity{CPU: 2000, Memory: 4 * gib, GPUs: 8}
	for _, c := range []struct {
		name        string
		node        taskconventions.NodeCapacity
		cpu, memory int64
		gpus        int
		want        int64
	}{
		{"its even part", host, 16_000, 128 * gib, 1, 0},
		{"half of the node", host, 64_000, 512 * gib, 1, 0},
		{"all but a core for each other GPU", host, 121_000, 0, 1, 0},
		{"half a core less", host, 121_500, 0, 1, 1000},
		{"all processors", host, 128_000, 0, 1, 7000},
		{"all processors, without a GPU", host, 128_000, 0, 0, 8000},
		{"all but 3 GiB", host, 0, 1021 * gib, 1, 4000},
		{"all of it, with all GPUs", host, 128_000, 1024 * gib, 8, 0},
		{"half of a small node", laptop, 1000, 0, 1, 0},
		{"all of a small node", laptop, 2000, 0, 1, 7000},
		{"a node without GPUs", taskconventions.NodeCapacity{CPU: 4000, Memory: gib}, 4000, gib, 0, 0},
		{"more than there is", host, 200_000, 0, 0, 8000},
		{"a node of nothing", taskconventions.NodeCapacity{GPUs: 2}, 0, 0, 1, 0},
	} {
		if got := taskconventions.BlockedGPUMilli(c.node, c.cpu, c.memory, c.gpus); got != c.want {
			t.Errorf("%s: BlockedGPUMilli() = %d, want %d", c.name, got, c.want)
		}
	}
}
