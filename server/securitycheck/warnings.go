package securitycheck

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const (
	maxNamesInWarning = 5
	trustRemedy       = "to run a queue's jobs on such a node without isolation, start its agent with --trust-queue QUEUE"
)

// MultiTeamWarnings returns the nodes and jobs that security.multi_team restricts in st, as one
// warning for each restriction. queues has the setting turned on.
func MultiTeamWarnings(st *state.State, queues state.QueueReader) (warnings []string) {
	warn := func(names []string, noun, format string) {
		if len(names) > 0 {
			slices.Sort(names)
			warnings = append(warnings, fmt.Sprintf(format, humanize.Plural(len(names), noun), humanize.TruncatedList(names, maxNamesInWarning)))
		}
	}
	nodes := slices.DeleteFunc(slices.Collect(st.Nodes()), func(n *pb.Node) bool {
		return slices.Contains(n.GetSandbox().GetTrustedQueues(), state.TrustsAllQueues)
	})
	warn(namesWhere(nodes, nodeName, func(n *pb.Node) bool { return !n.IsolatesQueues }), "node",
		"%s cannot isolate queues and will start no more jobs (%s); to see the fix, run: llmos security check; "+trustRemedy)
	needsDocker := func(n *pb.Node) bool { return n.GetEngine().GetSocket() != "" && n.Engine.SandboxArchitecture == "" }
	warn(namesWhere(nodes, nodeName, func(n *pb.Node) bool { return n.IsolatesQueues && needsDocker(n) }), "node",
		"isolated queues cannot use Docker or Podman, so images that need those runtimes will not start on %s (%s); "+
			"use Apptainer image files instead; "+trustRemedy)
	warn(namesWhere(slices.Collect(st.UnfinishedJobs()), (*pb.Job).GetId, func(j *pb.Job) bool {
		rules := state.RulesForQueue(queues, state.JobQueue(j.Spec))
		return j.Parent == "" && rules.PriorityMaxByDefault && j.Spec.GetPriority() > rules.PriorityMax
	}), "unfinished job", "the new priority limit is below the priority of %s (%s); new attempts are scheduled at the limit, and cron jobs skip their runs until you run: llmos update JOB --priority normal")
	return warnings
}
