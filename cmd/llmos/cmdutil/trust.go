package cmdutil

import (
	"slices"
	"strings"

	"llmos/proto/limits"
	"llmos/server/jobspec"
)

// TrustQueueUsage describes the flag --trust-queue of the commands that run an agent.
const TrustQueueUsage = "run the jobs of `QUEUE` and its child queues even if the node cannot isolate them, " +
	"for example without root; / means all queues (repeatable)"

// ParseTrustedQueues validates the values of --trust-queue. A value can list several queues, separated by commas.
func ParseTrustedQueues(values []string) ([]string, error) {
	return ParseQueues("--trust-queue", values)
}

// ParseQueues is like ParseTrustedQueues for any flag.
func ParseQueues(flag string, values []string) ([]string, error) {
	var queues []string
	for _, value := range values {
		for queue := range strings.SplitSeq(value, ",") {
			if queue != "/" && !jobspec.IsValidQueueName(queue) {
				return nil, InvalidInputf("invalid queue name %q", queue).At(flag, 0).
					Hint("use a name such as vision, or / for all queues")
			}
			queues = append(queues, queue)
		}
	}
	if len(queues) > limits.Queues {
		return nil, InvalidInputf("%d queues are specified; the limit is %d", len(queues), limits.Queues).At(flag, 0)
	}
	slices.Sort(queues)
	return slices.Compact(queues), nil
}
