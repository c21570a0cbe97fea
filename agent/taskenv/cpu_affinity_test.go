package taskenv

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"
)

// writeCPUTopology writes the sysfs CPU topology of a host with numa NUMA nodes, each with perNode
// cores of two threads. As on most hosts, the second threads are numbered after all of the first
// threads.
func writeCPUTopology(t testing.TB, dir string, numa, perNode int) {
	t.Helper()
	write := func(path, text string) {
		path = filepath.Join(dir, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	all := numa * perNode
	for n := range numa {
		first := n * perNode
		write(fmt.Sprintf("%s/node%d/cpulist", sysfsNodeDir, n), fmt.Sprintf("%d-%d,%d-%d", first, first+perNode-1, all+first, all+first+perNode-1))
	}
	for cpu := range 2 * all {
		write(fmt.Sprintf("%s/cpu%d/topology/thread_siblings_list", sysfsCPUDir, cpu), fmt.Sprintf("%d,%d", cpu%all, all+cpu%all))
	}
}

func allCPUs() *unix.CPUSet {
	var set unix.CPUSet
	for cpu := range maxCPUs {
		set.Set(cpu)
	}
	return &set
}

func TestCPUAffinityFollowsGPUNUMANode(t *testing.T) {
	dir, one := t.TempDir(), t.TempDir()
	writeCPUTopology(t, dir, 2, 8)
	writeCPUTopology(t, one, 1, 8)
	gpus := func(own ...int) (out []gpuLocation) {
		for i := range 8 {
			out = append(out, gpuLocation{BusID: strconv.Itoa(i), NUMANode: i / 4, Allocated: slices.Contains(own, i)})
		}
		return out
	}
	few := allCPUs()
	for cpu := range 6 {
		few.Clear(cpu)
	}
	for _, c := range []struct {
		name  string
		sysfs string
		gpus  []gpuLocation
		set   *unix.CPUSet
		want  string
	}{
		{"one of eight", dir, gpus(5), allCPUs(), "[10 11 26 27]"},
		{"two of one node", dir, gpus(0, 1), allCPUs(), "[0 1 2 3 16 17 18 19]"},
		{"two nodes", dir, gpus(3, 4), allCPUs(), "[6 7 8 9 22 23 24 25]"},
		{"slices of one GPU", dir, []gpuLocation{{"a", 0, true}, {"a", 0, false}, {"b", 0, false}}, allCPUs(), "[0 1 2 3 16 17 18 19]"},
		{"what is allowed alone", dir, gpus(0), few, "[16 17]"},
		{"more GPUs than cores", dir, append(gpus(0), []gpuLocation{{"x", 0, false}, {"y", 0, false}, {"z", 0, false}, {"u", 0, false}, {"v", 0, false}}...), allCPUs(), "[]"},
		{"a place that is not known", dir, []gpuLocation{{"a", -1, true}}, allCPUs(), "[]"},
		{"one NUMA node", one, gpus(0), allCPUs(), "[]"},
		{"no sysfs", "/no/such", gpus(0), allCPUs(), "[]"},
	} {
		if got := fmt.Sprint(cpusNearGPUs(c.sysfs, c.gpus, c.set)); got != c.want {
			t.Errorf("%s: cpusNearGPUs() = %s, want %s", c.name, got, c.want)
		}
	}
}

// TestTasksOnDifferentGPUsGetDisjointCores checks that tasks with different GPUs never share a
// core, and that together they use all cores.
func TestTasksOnDifferentGPUsGetDisjointCores(t *testing.T) {
	hosts := map[[2]int]string{}
	for _, size := range [][2]int{{2, 4}, {2, 7}, {4, 5}} {
		hosts[size] = t.TempDir()
		writeCPUTopology(t, hosts[size], size[0], size[1])
	}
	rapid.Check(t, func(r *rapid.T) {
		size := rapid.SampledFrom([][2]int{{2, 4}, {2, 7}, {4, 5}}).Draw(r, "nodes and cores")
		dir, numa, perNode := hosts[size], size[0], size[1]
		holder := rapid.SliceOfN(rapid.IntRange(0, 3), numa, 4*numa).Draw(r, "holders")
		used := map[int]int{}
		for task := range 4 {
			var gpus []gpuLocation
			for i, h := range holder {
				gpus = append(gpus, gpuLocation{BusID: fmt.Sprintf("%02d", i), NUMANode: i % numa, Allocated: h == task})
			}
			for _, cpu := range cpusNearGPUs(dir, gpus, allCPUs()) {
				core := cpu % (numa * perNode)
				if other, taken := used[core]; taken && other != task {
					r.Fatalf("tasks %d and %d share core %d", other, task, core)
				}
				used[core] = task
			}
		}
		if len(used) != numa*perNode {
			r.Fatalf("%d of %d cores are used by nobody", numa*perNode-len(used), numa*perNode)
		}
	})
}
