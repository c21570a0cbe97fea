package jobview

import (
	"fmt"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// FormatNodeGPUs formats allocated/total GPUs for each model, such as "1.25/4 H100-80GB".
func FormatNodeGPUs(n *pb.NodeView) string {
	used, total := map[string]int64{}, map[string]int{}
	for _, d := range n.GetNode().GetDevices() {
		if d.Health != pb.DeviceHealth_DEVICE_HEALTH_GONE {
			total[d.Model]++
		}
	}
	for i, d := range n.GetAccount().GetDevices() {
		if i == 0 {
			used[d.Model] = n.GetAccount().GetGpusBlockedMilli()
		}
		used[d.Model] += int64(d.ShareAllocated)
	}
	var parts []string
	for _, m := range clibase.SortedKeys(total) {
		parts = append(parts, strings.TrimSpace(fmt.Sprintf("%s/%d %s", clibase.FormatMilli(used[m]), total[m], m)))
	}
	if len(parts) == 0 {
		return "-"
	}
	return strings.Join(parts, ", ")
}
