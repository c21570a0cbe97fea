package securitycheck

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const maxNamesInWarning = 5

// MultiTeamWarnings returns the nodes and jobs that security.multi_team restricts in st, as one
// warning for each restriction.
func MultiTeamWarnings(st *state.State) (warnings []string) {
	warn := func(names []string, noun, format string) {
		if len(names) > 0 {
			slices.Sort(names)
			warnings = append(warnings, fmt.Sprintf(format, humanize.Plural(len(names), noun), humanize.TruncatedList(names, maxNamesInWarning)))
		}
	}
	nodes := slices.Collect(st.Nodes())
	warn(namesWhere(nodes, nodeName, func(n *pb.Node) bool { return !n.IsolatesQueues }),
		"node", "%s cannot isolate queues and will start no more jobs (%s); to see the fix, run: llmos security check")
	warn(namesWhere(nodes, nodeName, func(n *pb.Node) bool { return n.IsolatesQueues && n.GetEngine().GetSocket() != "" }),
		"node", "isolated queues cannot use Docker or Podman, so images that need those runtimes will not start on %s (%s); use Apptainer image files instead")
	warn(namesWhere(slices.Collect(st.UnfinishedJobs()), (*pb.Job).GetId, func(j *pb.Job) bool {
		rules := state.RulesForQueue(st, state.JobQueue(j.Spec))
		return j.Parent == "" && rules.PriorityMaxByDefault && j.Spec.GetPriority() > rules.PriorityMax
	}), "unfinished job", "the new priority limit is below the priority of %s (%s); new attempts are scheduled at the limit, and cron jobs skip their runs until you run: llmos update JOB --priority normal")
	return warnings
}
