package jobspec

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
	"google.golang.org/protobuf/encoding/prototext"
	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
)

// checkGoldenFile runs a txtar golden file. For each section that isWant selects, it passes the
// preceding input sections to answer and compares the result with that section. With -rewrite, it
// updates the golden file instead.
func checkGoldenFile(t *testing.T, name string, isWant func(string) bool, answer func(files []txtar.File) string) {
	t.Helper()
	archive, err := txtar.ParseFile(name)
	if err != nil {
		t.Fatal(err)
	}
	var present []txtar.File
	for i := range archive.Files {
		f := &archive.Files[i]
		if !isWant(f.Name) {
			present = append(present, *f)
			continue
		}
		got := answer(present)
		if *rewrite {
			f.Data = []byte(got)
		} else if got != string(f.Data) {
			t.Errorf("golden file %s: the output for %s does not match\ninput:\n%s\ngot:\n%s\nwant:\n%s", name, present[0].Name, present[0].Data, got, f.Data)
		}
		present = nil
	}
	if *rewrite {
		if err := os.WriteFile(name, txtar.Format(archive), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func TestParsedSetsOfJobFilesMatchGoldenOutput(t *testing.T) {
	checkGoldenFile(t, "testdata/sets/all.txt", func(n string) bool { return n == "want" }, func(present []txtar.File) string {
		var files []*File
		for _, g := range present {
			f, err := ParseFile(g.Name, "/jobs/"+g.Name, g.Data)
			if err != nil {
				return formatSpecOrErrors(nil, err)
			}
			files = append(files, f)
		}
		sorted, needs, err := SortByDependencies(files)
		if set, ok := errors.AsType[*FileError](err); ok {
			e := set.Err.Fault
			return fmt.Sprintf("%s:%d: %s: %s [%s]\n", set.File, e.Line, e.Field, e.Message, e.Hint)
		}
		var b strings.Builder
		for i, f := range sorted {
			fmt.Fprintf(&b, "%s %v\n", f.Name, needs[i])
		}
		return b.String()
	})
}

// TestJobFilesAreOrderedByDependencies generates random dependency graphs. Ordering must succeed
// exactly if there is no cycle, and must put every file after its dependencies.
func TestJobFilesAreOrderedByDependencies(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 8).Draw(t, "files")
		var files []*File
		for i := range n {
			f := &File{Name: fmt.Sprint("f", i, ".yaml"), Spec: &pb.JobSpec{Name: fmt.Sprint("f", i)}, d: &decoder{lines: map[string]int{}}}
			for _, k := range rapid.SliceOfNDistinct(rapid.IntRange(0, n-1), 0, 3, rapid.ID).Draw(t, "after") {
				f.Spec.After = append(f.Spec.After, &pb.Dependency{Job: fmt.Sprint("f", k)})
			}
			files = append(files, f)
		}
		sorted, needs, err := SortByDependencies(files)
		if err != nil {
			if isAcyclic(files) {
				t.Fatalf("SortByDependencies() of files without a cycle returned %v, want no error", err)
			}
			return
		}
		for i, f := range sorted {
			for k, dep := range f.Spec.After {
				if needs[i][k] >= i || sorted[needs[i][k]].Spec.Name != dep.Job {
					t.Fatalf("SortByDependencies() put %s before its dependency %s, want the dependency first", f.Name, dep.Job)
				}
			}
		}
	})
}

// isAcyclic reports whether the files' dependencies have no cycle. It repeatedly removes the files
// that have no remaining dependencies.
func isAcyclic(files []*File) bool {
	left := map[string]*File{}
	for _, f := range files {
		left[f.Spec.Name] = f
	}
	for len(left) > 0 {
		before := len(left)
		for name, f := range left {
			free := true
			for _, dep := range f.Spec.After {
				free = free && left[dep.Job] == nil
			}
			if free {
				delete(left, name)
			}
		}
		if len(left) == before {
			return false
		}
	}
	return true
}

func formatQueuesOrErrors(queues []*pb.Queue, err error) string {
	if err != nil {
		return formatSpecOrErrors(nil, err)
	}
	var b strings.Builder
	for _, q := range queues {
		fmt.Fprintf(&b, "%s (parent %q) weight %d", q.Name, q.Parent, q.Weight)
		for _, l := range q.Limits {
			fmt.Fprintf(&b, " %s=%d/%d/%d", l.Resource, l.Nominal, l.Borrow, l.Lend)
		}
		fmt.Fprintf(&b, " max %d %d %d %d %d", q.RunningMax, q.PendingMax, q.UserRunningMax, q.UserGpuMilliMax, q.PriorityMax)
		if q.Held {
			b.WriteString(" held")
		}
		if q.Network != 0 {
			fmt.Fprintf(&b, " reaches %s", strings.ToLower(strings.TrimPrefix(q.Network.String(), "NETWORK_REACH_")))
		}
		if len(q.RunAs) > 0 {
			fmt.Fprintf(&b, " as %s", strings.Join(q.RunAs, " "))
		}
		b.WriteString("\n")
	}
	return b.String()
}

func TestQueueFilesMatchGoldenOutput(t *testing.T) {
	checkGoldenFile(t, "testdata/queues/all.txt", func(n string) bool { return strings.HasSuffix(n, ".want") }, func(present []txtar.File) string {
		return formatQueuesOrErrors(ParseQueues("/q/"+present[0].Name, present[0].Data))
	})
}

func TestInvalidQueueDefinitionsAreRejected(t *testing.T) {
	for want, queues := range map[string][]*pb.Queue{
		"queues[0]: the queue definition is empty":                                                                                {nil},
		`queues[0].name: queue name "a/b" does not match its parent queue "" (hint: set the parent to a,`:                         {{Name: "a/b", Weight: 1}},
		"queues[0].weight: 10001 is out of range":                                                                                 {{Name: "a", Weight: 10001}},
		"queues[0].name: queue \"a/a/a/a/a/a/a/a/a\" is nested 9 levels deep":                                                     {{Name: "a/a/a/a/a/a/a/a/a", Parent: "a/a/a/a/a/a/a/a", Weight: 1}},
		"queues[0].quota.tpu: unknown resource":                                                                                   {{Name: "a", Weight: 1, Limits: []*pb.QuotaLimit{{Resource: "tpu"}}}},
		"queues[0].quota.gpu: the gpu quota is set twice":                                                                         {{Name: "a", Weight: 1, Limits: []*pb.QuotaLimit{{Resource: "gpu"}, {Resource: "gpu"}}}},
		"queues[0].user_running_max: -1 is out of range":                                                                          {{Name: "a", Weight: 1, UserRunningMax: -1}},
		"queues[0].quota.memory: quota -5 is out of range":                                                                        {{Name: "a", Weight: 1, Limits: []*pb.QuotaLimit{{Resource: "memory", Nominal: -5, Lend: -1}}}},
		`queues[1].name: queue name "b/x" does not match its parent queue "a" (hint: start the name with the parent's name: a/x)`: {{Name: "a", Weight: 1}, {Name: "b/x", Parent: "a", Weight: 1}},
	} {
		err := ValidateQueues(queues)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ValidateQueues() = %v, want an error that contains %q", err, want)
		}
	}
	if err := ValidateQueues([]*pb.Queue{{Name: "default", Weight: 1}}); err != nil {
		t.Error(err)
	}
}

// FuzzQueues checks that ParseQueues never panics, returns only INVALID errors, and returns only
// queues that pass validation.
func FuzzQueues(f *testing.F) {
	archive, err := txtar.ParseFile("testdata/queues/all.txt")
	if err != nil {
		f.Fatal(err)
	}
	for _, file := range archive.Files {
		if filepath.Ext(file.Name) == ".yaml" {
			f.Add(file.Data)
		}
	}
	f.Fuzz(func(t *testing.T, src []byte) {
		queues, err := ParseQueues("/q/fuzz.yaml", src)
		if err == nil {
			if err := ValidateQueues(queues); err != nil {
				t.Fatalf("ValidateQueues() of queues that ParseQueues() accepted = %v, want nil", err)
			}
			return
		}
		var errs ErrorList
		if !errors.As(err, &errs) || len(errs) == 0 || queues != nil {
			t.Fatalf("ParseQueues() = %v, %v, want no queues and a non-empty ErrorList", queues, err)
		}
		for _, e := range errs {
			if e.Fault.Kind != pb.ErrorKind_ERROR_KIND_INVALID || e.Fault.Message == "" || e.Fault.Line < 0 {
				t.Fatalf("ParseQueues() returned the error %s, want kind INVALID, a message and a non-negative line", prototext.Format(e.Fault))
			}
		}
	})
}
