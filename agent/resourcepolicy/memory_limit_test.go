package resourcepolicy

import "testing"

func TestGPUMemoryAloneSetsNoMemoryLimit(t *testing.T) {
	for _, c := range []struct{ allocated, requested, gpuMemory, want int64 }{{8, 8, 0, 8}, {12, 8, 4, 12}, {4, 0, 4, 0}} {
		if got := MemoryLimit(c.allocated, c.requested, c.gpuMemory); got != c.want {
			t.Errorf("MemoryLimit() for %+v = %d, want %d", c, got, c.want)
		}
	}
}
