package clustercmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/agent/health"
	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// DevicesCommand returns the command llmos devices.
func DevicesCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "devices [NODE]", Short: "List GPUs with their health and usage",
		Args: clibase.RequireArgCount(0, 1, "at most one node name or ID"),
		Long: `List the GPUs and other accelerators of all nodes, or of one node. Each row shows a device's health,
allocated share (GRANTED), utilization (BUSY), memory usage, temperature, power and tasks. The ECC
column shows the number of corrected and uncorrected memory errors.`,
		Example: "  llmos devices\n  llmos devices gpu-17",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{Node: cmp.Or(args...), Detail: true})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, nodes, func() { ShowDevices(a, nodes) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

// ShowDevices prints the table of llmos devices.
func ShowDevices(a *clibase.App, nodes *pb.ListNodesResponse) {
	t := &clibase.Table{Header: []string{"NODE", "DEVICE", "MODEL", "STATE", "GRANTED", "BUSY", "MEMORY", "TEMP", "POWER", "ECC", "TASKS"}}
	for _, n := range nodes.Nodes {
		samples := map[string]*pb.DeviceSample{}
		for _, s := range n.GetSample().GetDevices() {
			samples[s.DeviceId] = s
		}
		for _, d := range n.GetNode().GetDevices() {
			health := clibase.EnumDisplayName(d.Health.String(), "DEVICE_HEALTH_")
			color := ""
			if d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
				color = clibase.ColorYellow
			}
			model := d.Model
			if d.MigProfile != "" {
				model += " " + d.MigProfile
			}
			row := []clibase.TableCell{clibase.PlainCell(cmp.Or(n.Node.Name, n.Node.Id)), clibase.PlainCell(fmt.Sprintf("%s %d %s", cmp.Or(d.Kind, "device"), d.Index, d.Id)), clibase.PlainCell(model),
				{Text: health, Color: color}, clibase.PlainCell(formatAllocatedShare(n, d.Id))}
			row = append(row, deviceMetricCells(samples[d.Id], d)...)
			t.AddRow(append(row, clibase.PlainCell(cmp.Or(strings.Join(tasksUsingDevice(n, d.Id), ", "), "-")))...)
		}
	}
	if len(t.Rows) == 0 {
		a.Eprintf("no devices found; to list the nodes, run: llmos nodes\n")
		return
	}
	a.PrintTable(t)
	for _, n := range nodes.Nodes {
		if why := n.GetNode().GetUnfit(); why != "" {
			a.Printf("%s: not accepting new tasks: %s\n", n.Node.Name, clibase.SanitizeLine(why))
		}
		for _, trouble := range health.DescribeDeviceProblems(n.GetNode()) {
			a.Printf("%s\n", clibase.SanitizeLine(trouble))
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
func deviceMetricCells(s *pb.DeviceSample, d *pb.Device) []clibase.TableCell {
	if s == nil {
		return []clibase.TableCell{clibase.PlainCell("-"), clibase.PlainCell(humanize.CompactBytes(d.MemoryBytes)), clibase.PlainCell("-"),
			clibase.PlainCell("-"), clibase.PlainCell("-")}
	}
	known := func(n int64, text string) clibase.TableCell {
		if n < 0 {
			return clibase.PlainCell("-")
		}
		return clibase.PlainCell(text)
	}
	ecc := clibase.PlainCell("-")
	if s.EccCorrected >= 0 && s.EccUncorrected >= 0 {
		ecc = clibase.PlainCell(fmt.Sprintf("%d/%d", s.EccCorrected, s.EccUncorrected))
		if s.EccUncorrected > 0 {
			ecc.Color = clibase.ColorRed
		}
	}
	return []clibase.TableCell{known(int64(s.Percent), fmt.Sprintf("%d%%", s.Percent)), known(s.MemoryUsedBytes, humanize.CompactBytes(s.MemoryUsedBytes)+"/"+humanize.CompactBytes(d.MemoryBytes)),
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
