package taskenv

import (
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

var rewrite = flag.Bool("rewrite", false, "write the tables in testdata")

// jobShape is a job's number of tasks and of devices per task. Each host has four devices.
type jobShape struct{ tasks, devices int }

// lastTaskAssignment returns the assignment of the last task of a job with this shape.
func (s jobShape) lastTaskAssignment(f pb.Framework) *pb.Assignment {
	rank := int32(s.tasks - 1)
	a := &pb.Assignment{Framework: f,
		Task:       &pb.Task{Id: "j-1.e1.r" + fmt.Sprint(rank), JobId: "j-1", Epoch: 1, Rank: rank, LocalRank: rank % int32(4/s.devices), Role: "worker", Index: rank},
		Role:       &pb.RoleSpec{Name: "worker", Count: int32(s.tasks), Command: []string{"python", "train.py"}},
		Allocation: &pb.Allocation{},
		Attempt:    &pb.Attempt{WorldSize: int32(s.tasks), RendezvousHost: "10.0.0.1", Counts: []int32{int32(s.tasks)}}}
	if s.tasks > 1 {
		a.Attempt.RendezvousPort = 20000
	}
	for i := range s.devices {
		a.Allocation.Devices = append(a.Allocation.Devices, &pb.DeviceGrant{DeviceId: fmt.Sprint("GPU-", i)})
	}
	for i := range s.tasks {
		a.Peers = append(a.Peers, &pb.Peer{Role: "worker", Index: int32(i), Host: "10.0.0.1", Port: int32(20001 + i)})
	}
	return a
}

// TestRankEnvMatchesGoldenFileForEveryJobShape checks the rank and launcher environment variables
// for every framework and job shape. Frameworks infer their role from whether each variable is set.
// Use -rewrite to update testdata/shapes.txt.
func TestRankEnvMatchesGoldenFileForEveryJobShape(t *testing.T) {
	shapes := []jobShape{{1, 1}, {1, 4}, {4, 1}, {2, 4}}
	var b strings.Builder
	b.WriteString("What the last task of a job finds, by the job's framework and its tasks x the devices of each.\n")
	plain := map[string]bool{} // lines of the first table, which later tables omit
	var names []string         // variable names in the first table
	for _, f := range []pb.Framework{pb.Framework_FRAMEWORK_UNSPECIFIED, pb.Framework_FRAMEWORK_NONE, pb.Framework_FRAMEWORK_PYTORCH,
		pb.Framework_FRAMEWORK_JAX, pb.Framework_FRAMEWORK_TENSORFLOW, pb.Framework_FRAMEWORK_MPI} {
		title := "no framework"
		if f != pb.Framework_FRAMEWORK_UNSPECIFIED {
			title = "framework: " + frameworkName(f) + ", where it is another"
		}
		rows := [][]string{{title}}
		at := map[string]int{}
		row := func(name string) []string {
			if at[name] == 0 {
				at[name] = len(rows)
				rows = append(rows, []string{name, "-", "-", "-", "-"})
			}
			return rows[at[name]]
		}
		for _, name := range names {
			row(name)
		}
		for i, of := range shapes {
			rows[0] = append(rows[0], fmt.Sprintf("%d x %d", of.tasks, of.devices))
			for name, value := range rankEnvForLastTask(t, of, f) {
				row(name)[i+1] = value
			}
		}
		slices.SortFunc(rows[1:], func(a, b []string) int { return strings.Compare(a[0], b[0]) })
		w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w)
		for i, row := range rows {
			line := strings.Join(row, "\t")
			if !plain[line] {
				fmt.Fprintln(w, line)
			}
			if i > 0 && f == pb.Framework_FRAMEWORK_UNSPECIFIED {
				plain[line], names = true, append(names, row[0])
			}
		}
		w.Flush()
	}
	checkMatchesGoldenFile(t, "shapes.txt", "EveryJobShape", b.String())
}

// rankEnvForLastTask returns the rank and launcher environment variables of a job's last task,
// formatted for the golden file.
func rankEnvForLastTask(t *testing.T, of jobShape, f pb.Framework) map[string]string {
	alone := NewSoloPortAllocator(filepath.Join(t.TempDir(), "ports"), t.TempDir(), 0, 0)
	defer alone.releaseAllLocks()
	found, port := map[string]string{}, ""
	for _, v := range (Site{TasksDir: "/tasks", SoloPorts: alone}).buildEnv(of.lastTaskAssignment(f), min(of.tasks, 4/of.devices)) {
		name, value, _ := strings.Cut(v, "=")
		own := strings.HasPrefix(name, "LLMOS_") && !strings.HasPrefix(name, "LLMOS_LOCAL_")
		if own || slices.Contains([]string{"PATH", "HOME", "USER", "LANG", "TMPDIR", "CUDA_VISIBLE_DEVICES", "PYTHONUNBUFFERED"}, name) {
			continue
		}
		switch {
		case name == "MASTER_PORT" && of.tasks == 1:
			port, value = value, "OWN"
		case name == "TF_CONFIG":
			value = fmt.Sprintf("%d tasks", strings.Count(value, ":200"))
		case name == pythonPathEnvVar:
			value = "ours"
		case port != "" && strings.HasSuffix(value, port):
			value = strings.TrimSuffix(value, port) + "OWN"
		}
		found[name] = value
	}
	return found
}

func TestLocalRankReferenceExpandsEvenIfVariableIsUnset(t *testing.T) {
	a := jobShape{1, 4}.lastTaskAssignment(pb.Framework_FRAMEWORK_UNSPECIFIED)
	spec := exec.Spec{Command: []string{"python", "train.py", "--local_rank=${LOCAL_RANK}/${LOCAL_WORLD_SIZE}"}, Env: Site{}.buildEnv(a, 1)}
	ExpandEnvReferences(&spec)
	if got := spec.Command[2]; got != "--local_rank=0/1" {
		t.Errorf("the expanded argument is %s, want --local_rank=0/1", got)
	}
}
