package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/agent/health"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

func devicesCommand(a *app) *cobra.Command {
	var c connectionFlags
	var f outputFormat
	cmd := &cobra.Command{
		Use: "devices [NODE]", Short: "List GPUs with their health and usage", Args: requireArgCount(0, 1, "at most one node name or ID"),
		Long: `List the GPUs and other accelerators of all nodes, or of one node. Each row shows a device's health,
allocated share (GRANTED), utilization (BUSY), memory usage, temperature, power and tasks. The ECC
column shows the number of corrected and uncorrected memory errors.`,
		Example: "  llmos devices\n  llmos devices gpu-17",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{Detail: true})
				if err != nil {
					return err
				}
				if err := filterToNode(nodes, cmp.Or(args...)); err != nil {
					return err
				}
				return a.printResult(&f, nodes, func() { showDevices(a, nodes) })
			})
		},
	}
	c.addFlags(cmd)
	f.addFlag(cmd)
	return cmd
}

func showDevices(a *app, nodes *pb.ListNodesResponse) {
	t := &table{header: []string{"NODE", "DEVICE", "MODEL", "STATE", "GRANTED", "BUSY", "MEMORY", "TEMP", "POWER", "ECC", "TASKS"}}
	for _, n := range nodes.Nodes {
		samples := map[string]*pb.DeviceSample{}
		for _, s := range n.GetSample().GetDevices() {
			samples[s.DeviceId] = s
		}
		for _, d := range n.GetNode().GetDevices() {
			health := enumDisplayName(d.Health.String(), "DEVICE_HEALTH_")
			color := ""
			if d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
				color = colorYellow
			}
			model := d.Model
			if d.MigProfile != "" {
				model += " " + d.MigProfile
			}
			row := []tableCell{plainCell(cmp.Or(n.Node.Name, n.Node.Id)), plainCell(fmt.Sprintf("%s %d %s", cmp.Or(d.Kind, "device"), d.Index, d.Id)), plainCell(model),
				{health, color}, plainCell(formatAllocatedShare(n, d.Id))}
			row = append(row, deviceMetricCells(samples[d.Id], d)...)
			t.addRow(append(row, plainCell(cmp.Or(strings.Join(tasksUsingDevice(n, d.Id), ", "), "-")))...)
		}
	}
	if len(t.rows) == 0 {
		a.eprintf("no devices found; to list the nodes, run: llmos nodes\n")
		return
	}
	a.printTable(t)
	for _, n := range nodes.Nodes {
		if why := n.GetNode().GetUnfit(); why != "" {
			a.printf("%s: not accepting new tasks: %s\n", n.Node.Name, sanitizeLine(why))
		}
		for _, trouble := range health.DescribeDeviceProblems(n.GetNode()) {
			a.printf("%s\n", sanitizeLine(trouble))
		}
	}
}

// formatAllocatedShare formats the percentage of a device that is allocated to tasks.
func formatAllocatedShare(n *pb.NodeView, id string) string {
	for _, d := range n.GetAccount().GetDevices() {
		if d.DeviceId == id {
			return fmt.Sprintf("%d%%", d.ShareAllocated/10)
		}
	}
	return "-"
}

// deviceMetricCells returns the utilization, memory, temperature, power and ECC cells of a device.
// Unknown values are shown as "-".
func deviceMetricCells(s *pb.DeviceSample, d *pb.Device) []tableCell {
	if s == nil {
		return []tableCell{plainCell("-"), plainCell(humanize.CompactBytes(d.MemoryBytes)), plainCell("-"), plainCell("-"), plainCell("-")}
	}
	known := func(n int64, text string) tableCell {
		if n < 0 {
			return plainCell("-")
		}
		return plainCell(text)
	}
	ecc := plainCell("-")
	if s.EccCorrected >= 0 && s.EccUncorrected >= 0 {
		ecc = plainCell(fmt.Sprintf("%d/%d", s.EccCorrected, s.EccUncorrected))
		if s.EccUncorrected > 0 {
			ecc.color = colorRed
		}
	}
	return []tableCell{known(int64(s.Percent), fmt.Sprintf("%d%%", s.Percent)), known(s.MemoryUsedBytes, humanize.CompactBytes(s.MemoryUsedBytes)+"/"+humanize.CompactBytes(d.MemoryBytes)),
		known(int64(s.Celsius), fmt.Sprintf("%d C", s.Celsius)), known(s.Milliwatt, fmt.Sprintf("%d W", (s.Milliwatt+500)/1000)), ecc}
}

// tasksUsingDevice returns the IDs of the tasks to which a device is allocated.
func tasksUsingDevice(n *pb.NodeView, id string) (tasks []string) {
	for _, alloc := range n.GetAllocations() {
		if slices.ContainsFunc(alloc.GetDevices(), func(g *pb.DeviceGrant) bool { return g.GetDeviceId() == id }) {
			tasks = append(tasks, cmp.Or(alloc.TaskId, "another team's task"))
		}
	}
	return tasks
}
