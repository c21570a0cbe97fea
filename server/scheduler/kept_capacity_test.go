package scheduler_test

import (
	"slices"
	"strings"
	"testing"

	"llmos/server/scheduler"
)

// TestKeptCapacity uses a node with 4 free GPUs, of which a service in queue x keeps 2. The jobs
// whose names start with r are the service's replicas.
func TestKeptCapacity(t *testing.T) {
	for _, c := range []struct{ name, queues, jobs, want string }{
		{"without a pending replica", "x; y", "a queue=y w:1,gpus=2; b queue=y w:1,gpus=1", "a"},
		{"replicas go first only up to the kept amount", "x",
			"a w:1,gpus=2; b w:1,gpus=1; r1 w:1,gpus=1; r2 w:1,gpus=1; r3 w:1,gpus=1", "a r1 r2"},
		{"a larger replica does not overtake", "x", "a w:1,gpus=2; b w:1,gpus=1; r w:1,gpus=3", "a"},
		{"a larger replica starts in its turn", "x", "a w:1,gpus=1; r w:1,gpus=3", "a r"},
		{"the queue's limit is kept too", "x gpu=2,0", "a w:1,gpus=1; r w:1,gpus=2", "r"},
		{"another queue gets its quota", "x; y gpu=4", "r w:1,gpus=2; a queue=y w:1,gpus=4", "a"},
		{"a higher priority wins", "x", "r w:1,gpus=2; a prio=90 w:1,gpus=4", "a"},
		{"a quota protects the service", "x gpu=2; y", "r w:1,gpus=2; a queue=y prio=90 w:1,gpus=4", "r"},
		{"a rival that does not fit releases nothing", "x", "a prio=90 w:1,gpus=8; b w:1,gpus=3", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := &simulatedCluster{}
			for queue := range strings.SplitSeq(c.queues, ";") {
				w.addQueue(t, strings.Fields(queue))
			}
			node := parseNode(t, []string{"n", "gpus=4xH100-80"})
			two := scheduler.Amount{Share: 2000}
			kept := scheduler.KeptCapacity{Group: "chat", Queue: "x", Priority: 50, Limit: two}
			kept.Nodes = []scheduler.NodeAmount{{NodeID: node.ID, Amount: two}}
			s := scheduler.Snapshot{Queues: w.queues, Nodes: []scheduler.Node{node}, Kept: []scheduler.KeptCapacity{kept}}
			for text := range strings.SplitSeq(c.jobs, ";") {
				job := w.parseJob(t, slices.Insert(strings.Fields(text), 1, "queue=x"))
				if strings.HasPrefix(job.ID, "r") {
					job.Group = kept.Group
				}
				s.Pending = append(s.Pending, job)
			}
			var placed []string
			for _, p := range scheduler.Schedule(s, scheduler.Policy{}).Placements {
				placed = append(placed, p.JobID)
			}
			slices.Sort(placed)
			if got := strings.Join(placed, " "); got != c.want {
				t.Errorf("Schedule() places %q, want %q", got, c.want)
			}
		})
	}
}
