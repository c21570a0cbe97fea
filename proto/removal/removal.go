// Package removal describes what the removal of a node would lose. The servers and the CLI share the
// wording. Package fsm/state computes the loss.
package removal

import (
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const maxListedServices = 10

// DescribeWork describes the running work in a loss, or returns nil.
func DescribeWork(loss *pb.RemovalLoss) (parts []string) {
	if loss.GetTasks() > 0 {
		text := humanize.Plural(loss.Tasks, "running task")
		if len(loss.Services) > 0 {
			text += ", including replicas of " + describeServices(loss.Services)
		}
		parts = append(parts, text)
	}
	if n := loss.GetOrphanedTasks(); n > 0 {
		parts = append(parts, humanize.Plural(n, "orphaned task")+" from before a restore")
	}
	return parts
}

func describeServices(services []*pb.ServiceOnNode) string {
	if services[0].JobId == "" {
		return humanize.Plural(len(services), "service")
	}
	ids := make([]string, len(services))
	for i, service := range services {
		ids[i] = service.JobId
	}
	return humanize.TruncatedList(ids, maxListedServices)
}

// DescribeMovingData describes the data in a loss that a drain copies to other nodes, or returns nil.
func DescribeMovingData(loss *pb.RemovalLoss) (parts []string) {
	if loss.GetContent() != nil {
		parts = append(parts, humanize.Content(loss.Content))
	}
	if n := loss.GetLogs(); n > 0 {
		parts = append(parts, humanize.Plural(n, "task log"))
	} else if loss.GetUnreplicatedLogs() {
		parts = append(parts, "the logs of tasks that ran while no other node was ready")
	} else if loss.GetLogsUnchecked() && len(DescribeWork(loss)) == 0 {
		parts = append(parts, "any task logs that the agent has not counted yet")
	}
	return parts
}

// DescribeStayingData describes the data in a loss that no drain copies, or returns nil.
func DescribeStayingData(loss *pb.RemovalLoss) (parts []string) {
	if loss.GetQuarantined() != nil {
		parts = append(parts, humanize.Content(loss.Quarantined)+" in quarantine")
	}
	if n := loss.GetUnstoredTasks(); n > 0 {
		text := "the unstored files of " + humanize.Plural(n, "task")
		if len(loss.UnstoredTaskIds) > 0 {
			text += " (" + strings.Join(loss.UnstoredTaskIds, ", ") + ")"
		}
		parts = append(parts, text)
	}
	return parts
}

// Describe describes the work and the data in a loss, or returns "" if there is none.
func Describe(loss *pb.RemovalLoss) string {
	return strings.Join(slices.Concat(DescribeWork(loss), DescribeMovingData(loss), DescribeStayingData(loss)), "; ")
}

// RemoveNames removes the names of jobs and content from a loss, which may be nil. The names can
// belong to any team.
func RemoveNames(loss *pb.RemovalLoss) {
	if loss == nil {
		return
	}
	loss.UnstoredTaskIds = nil
	for _, service := range loss.Services {
		service.JobId = ""
	}
	for _, content := range []*pb.ContentSummary{loss.Content, loss.StoredContent} {
		if content != nil {
			content.Names = nil
		}
	}
}

// CountWorkingGPUs counts whole devices, because MIG slices do not survive a reboot.
func CountWorkingGPUs(n *pb.Node) (count int) {
	for _, d := range n.Devices {
		if d.Parent == "" && d.Health != pb.DeviceHealth_DEVICE_HEALTH_GONE && d.Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED {
			count++
		}
	}
	return count
}
