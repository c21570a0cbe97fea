package reference

import (
	"go/ast"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"llmos/server/gateway"
)

// metricLabels describes every label of a metric.
var metricLabels = map[string]string{
	"code":      "The class of the HTTP status: " + codeList(gateway.StatusClasses[:]) + ". The value `left` means that the client disconnected before the response was complete.",
	"device":    "The ID of the GPU.",
	"failure":   "The failure that the step would survive: the loss of a `node`, or of a `machine` with all its nodes.",
	"health":    "The GPU's problem: `failed`, `gone` (no longer detected), `stale` (the driver is not responding) or `blocked` (in use outside llmos, or being partitioned).",
	"job":       "The ID of the llmos job. See [The job label](#the-job-label).",
	"job_id":    "The ID of the llmos job. Use this label in Prometheus queries.",
	"kind":      "The kind of key: `ca` or `gossip`.",
	"model":     "The GPU model, such as `H100-80GB`.",
	"name":      "The name of a custom metric that the job reports, such as `loss`.",
	"node":      "The name of the node.",
	"outcome":   "The final state of the job: `succeeded`, `failed` or `cancelled`.",
	"pool":      "The name of the node pool.",
	"queue":     "The name of the queue.",
	"volume":    "The name of a volume.",
	"volume_id": "The ID of a volume.",
	"rank":      "The rank of the task within its job, starting at 0.",
	"server":    "The ID of the server.",
	"service":   "The ID of the service.",
	"state":     "The state of the node, job or resource. Each metric's description lists the values.",
	"version":   "The llmos version that the server runs.",
}

// metricSections assigns each metric to the first section that has a prefix of the metric's name.
var metricSections = []struct{ title, prefixes string }{
	{"Servers", "server_ authority_ backup_ cluster_ key_"},
	{"Nodes and GPUs", "node device cpu_ memory_ pool_"},
	{"Checkpoints and artifacts", "artifact_ checkpoints_ volume_"},
	{"Jobs and queues", "job notifications_ oldest_pending_ queue_"},
	{"Tasks", "task"},
	{"Services", "service_"},
}

// A metric describes one Prometheus metric, as parsed from its newDesc call in server/metrics and
// from the code that emits it.
type metricDoc struct {
	name, help, kind string
	labels           []string
	everyServer      bool
}

// readMetrics returns the metrics by the name of their Go variable.
func readMetrics(t *testing.T) map[string]*metricDoc {
	t.Helper()
	values, functions := map[string]ast.Expr{}, map[string]*ast.FuncDecl{}
	inspectSource(t, func(_ string, n ast.Node) {
		if spec, ok := n.(*ast.ValueSpec); ok && len(spec.Values) == 1 {
			values[spec.Names[0].Name] = spec.Values[0]
		} else if f, ok := n.(*ast.FuncDecl); ok {
			functions[f.Name.Name] = f
		}
	}, "server/metrics")
	metrics := map[string]*metricDoc{}
	for variable, value := range values {
		call, ok := value.(*ast.CallExpr)
		if !ok || identifierName(call.Fun) != "newDesc" {
			continue
		}
		m, labels := &metricDoc{name: stringLiteral(call.Args[0]), help: stringLiteral(call.Args[1])}, call.Args[2:]
		if call.Ellipsis.IsValid() {
			labels = values[identifierName(labels[0])].(*ast.CompositeLit).Elts
		}
		for _, label := range labels {
			m.labels = append(m.labels, stringLiteral(label))
		}
		metrics[variable] = m
	}
	// Follow the calls from Collect to the places that emit a metric.
	var follow func(from ast.Node, everyServer bool)
	follow = func(from ast.Node, everyServer bool) {
		for n := range ast.Preorder(from) {
			call, ok := n.(*ast.CallExpr)
			if !ok {
				continue
			}
			callee := identifierName(call.Fun)
			if strings.HasPrefix(callee, "collect") {
				follow(functions[callee], everyServer)
			} else if len(call.Args) > 1 && metrics[identifierName(call.Args[0])] != nil {
				m, kind := metrics[identifierName(call.Args[0])], strings.TrimPrefix(callee, "emit")
				if callee == "MustNewConstMetric" {
					kind = strings.TrimSuffix(identifierName(call.Args[1]), "Value")
				}
				m.kind, m.everyServer = strings.ToLower(kind), everyServer
			}
		}
	}
	for _, statement := range functions["Collect"].Body.List {
		condition, ok := statement.(*ast.IfStmt)
		follow(statement, !ok || identifierName(condition.Cond) != "IsLeader")
	}
	return metrics
}

func TestMetricsReferenceIsUpToDate(t *testing.T) {
	sections, labels := make([][][]string, len(metricSections)), map[string]bool{}
	for _, m := range slices.SortedFunc(maps.Values(readMetrics(t)), func(a, b *metricDoc) int { return strings.Compare(a.name, b.name) }) {
		section := slices.IndexFunc(metricSections, func(s struct{ title, prefixes string }) bool {
			return slices.ContainsFunc(strings.Fields(s.prefixes), func(prefix string) bool { return strings.HasPrefix(m.name, prefix) })
		})
		switch {
		case section < 0:
			t.Fatalf("the metric %s belongs to no section; add its prefix to metricSections", m.name)
		case !strings.HasSuffix(m.help, "."):
			t.Errorf("the help text of the metric %s must be a sentence", m.name)
		case !slices.Contains([]string{"gauge", "counter", "histogram"}, m.kind):
			t.Errorf("the metric %s is declared, but no collect function emits it as a gauge, counter or histogram", m.name)
		}
		for _, label := range m.labels {
			labels[label] = true
		}
		name := inlineCode("llmos_" + m.name)
		if m.kind != "gauge" {
			name += " (" + m.kind + ")"
		}
		if m.everyServer {
			name += " (every server)"
		}
		sections[section] = append(sections[section], []string{name, codeList(m.labels), escapeMarkdown(m.help)})
	}
	text := ""
	for i, s := range metricSections {
		text += "## " + s.title + "\n\n" + markdownTable([]string{"Metric", "Labels", "Description"}, sections[i]) + "\n"
	}
	checkGeneratedRegion(t, "metrics.md", "metrics", text)

	checkEveryItemIsDescribed(t, "metric label", labels, metricLabels)
	var rows [][]string
	for _, label := range slices.Sorted(maps.Keys(metricLabels)) {
		rows = append(rows, []string{inlineCode(label), metricLabels[label]})
	}
	checkGeneratedRegion(t, "metrics.md", "labels", markdownTable([]string{"Label", "Description"}, rows))

	var buckets []string
	for _, bound := range gateway.LatencyBuckets {
		buckets = append(buckets, strconv.FormatFloat(bound.Seconds(), 'f', -1, 64))
	}
	checkGeneratedRegion(t, "metrics.md", "buckets", "The latency histograms have these bucket boundaries, in seconds:\n"+strings.Join(buckets, ", ")+".")
}
