package tasknet

import (
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// maxReportedBytes limits a reported text, which can quote a job's setting.
const maxReportedBytes = 1024

// Report describes a choice for the servers. settings lists the sources of the RDMA variables, in the
// order of their precedence.
func (c Choice) Report(settings ...Settings) *pb.TaskNetwork {
	report := &pb.TaskNetwork{Source: c.Source, Problem: shorten(c.Problem), Remedy: c.Remedy}
	for _, a := range c.Listeners {
		report.Interfaces = append(report.Interfaces, &pb.TaskInterface{Name: a.Interface, Address: a.IP().String()})
	}
	for _, name := range taskconventions.NCCLRDMAVariables {
		i := slices.IndexFunc(settings, func(from Settings) bool { return from[name] != "" })
		if i < 0 {
			continue
		}
		if report.RdmaSettings == nil {
			report.RdmaSettings = map[string]string{}
		}
		report.RdmaSettings[name] = shorten(settings[i][name])
	}
	return report
}

func shorten(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxReportedBytes)], "")
}
