package simulate

import (
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Policy is a named scheduling policy.
type Policy struct {
	Name        string
	Description string // one line of help text
	Config      *pb.SchedulerConfig
}

// DefaultPolicy is the policy of a new cluster.
const DefaultPolicy = "fair"

// Policies returns the policies that can be simulated, simplest first.
func Policies() []Policy {
	return []Policy{
		{"fifo", "Start jobs in submission order, without backfill.",
			&pb.SchedulerConfig{Order: "fifo", Backfill: "none", NoPreempt: true}},
		{"fifo+easy", "Use submission order, and backfill jobs that do not delay the first blocked job.",
			&pb.SchedulerConfig{Order: "fifo", Backfill: "easy", NoPreempt: true}},
		{"fifo+conservative", "Use submission order, and backfill jobs that do not delay any blocked job.",
			&pb.SchedulerConfig{Order: "fifo", Backfill: "conservative", NoPreempt: true}},
		{"fair", "Use fair share between queues, with EASY backfill.", &pb.SchedulerConfig{Order: "fair", Backfill: "easy"}},
		{"las", "Use fair share between queues, then favor the jobs with the least expected remaining work.",
			&pb.SchedulerConfig{Order: "las", Backfill: "easy"}},
	}
}

// ValidatePolicyName returns an error if no policy has the given name.
func ValidatePolicyName(name string) error {
	_, err := findPolicy(name)
	return err
}

func findPolicy(name string) (Policy, error) {
	var names []string
	for _, p := range Policies() {
		if p.Name == name {
			return p, nil
		}
		names = append(names, p.Name)
	}
	return Policy{}, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown scheduling policy %q", name).
		Hint("the policies are %s", strings.Join(names, ", ")).At("policy", 0)
}
