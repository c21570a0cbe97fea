package resourcepolicy

import "testing"

func TestMemoryReservedForSystemDependsOnHostSize(t *testing.T) {
	const mib, gib = 1 << 20, 1 << 30
	for total, want := range map[int64]int64{0: 0, 700 * mib: 175 * mib, 4 * gib: 320 * mib, 64 * gib: 1280 * mib, 2048 * gib: 2 * gib} {
		if got := ReservedMemory(total); got != want {
			t.Errorf("ReservedMemory(%d MiB) = %d MiB, want %d MiB", total/mib, got/mib, want/mib)
		}
	}
}

func TestDefaultMemoryLimitIsMemoryLeftByOtherTasks(t *testing.T) {
	for _, c := range []struct {
		given  int64
		limits []int64
		want   int64
	}{{800, nil, 800}, {800, []int64{100, 200}, 500}, {800, []int64{800}, 100}, {800, []int64{5000}, 100}} {
		if got := DefaultMemoryLimit(c.given, c.limits); got != c.want {
			t.Errorf("DefaultMemoryLimit(%d, %v) = %d, want %d", c.given, c.limits, got, c.want)
		}
	}
}
