package metrics_test

import (
	"bytes"
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
)

var (
	metricDeclaration = regexp.MustCompile(`newDesc\("([a-z_]+)", "[^"]*"(?:, ([^)]*))?\)`)
	metricReference   = regexp.MustCompile(`\b(llmos_[a-z_]+)(?:\{([^}]*)\})?`)
	scrapeJobLabel    = regexp.MustCompile(`by \([^)]*\bjob\b|labels\.job\b|\{\{job\}\}`)
	labelMatcher      = regexp.MustCompile(`([a-z_]+)\s*(?:=~|!~|!=|=)`)
)

// declaredMetrics returns the labels of every metric that the package declares, keyed by metric
// name.
func declaredMetrics(t *testing.T) map[string][]string {
	t.Helper()
	var source []byte
	for _, file := range []string{"metrics.go", "volumes.go"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		source = append(source, bytes.ReplaceAll(text, []byte(",\n\t\t"), []byte(", "))...)
	}
	out := map[string][]string{}
	for _, m := range metricDeclaration.FindAllStringSubmatch(string(source), -1) {
		labels := strings.Split(strings.NewReplacer(`"`, "", " ", "", "taskLabels...", "job,job_id,rank,node,queue").Replace(m[2]), ",")
		out["llmos_"+m[1]] = labels
		if strings.HasSuffix(m[1], "_seconds") {
			out["llmos_"+m[1]+"_bucket"] = append([]string{"le"}, labels...)
		}
	}
	if len(out) < 40 {
		t.Fatalf("the pattern found %d metric declarations in metrics.go, want at least 40", len(out))
	}
	return out
}

// TestAlertsAndDashboardUseExistingMetrics checks that the alert rules and the dashboard refer only
// to metrics and labels that servers export. An alert on a missing metric would never fire.
func TestAlertsAndDashboardUseExistingMetrics(t *testing.T) {
	known := declaredMetrics(t)
	checkExpr := func(where, expr string) {
		if scrapeJobLabel.MatchString(expr) {
			t.Errorf("%s uses the label job, which Prometheus sets to the name of the scrape; use job_id", where)
		}
		names := metricReference.FindAllStringSubmatch(expr, -1)
		for _, m := range names {
			labels, ok := known[m[1]]
			if !ok {
				t.Errorf("%s refers to %s, want only metrics that the servers export", where, m[1])
			}
			for _, l := range labelMatcher.FindAllStringSubmatch(m[2], -1) {
				if !slices.Contains(labels, l[1]) {
					t.Errorf("%s: metric %s has no label %s, want only exported labels", where, m[1], l[1])
				}
			}
		}
	}
	var rules struct {
		Groups []struct {
			Rules []struct {
				Alert, Expr string
				Annotations map[string]string
			}
		}
	}
	data, err := os.ReadFile("../../deploy/watch/alerts.yaml")
	if err == nil {
		err = yaml.Unmarshal(data, &rules)
	}
	if err != nil {
		t.Fatal(err)
	}
	alerts := 0
	for _, g := range rules.Groups {
		for _, r := range g.Rules {
			alerts++
			checkExpr(r.Alert, r.Expr+r.Annotations["summary"]+r.Annotations["description"])
			if r.Annotations["summary"] == "" || r.Annotations["description"] == "" {
				t.Errorf("alert %s lacks a summary or a description, want both", r.Alert)
			}
		}
	}
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr, LegendFormat string }
		}
	}
	if data, err = os.ReadFile("../../deploy/watch/board.json"); err == nil {
		err = json.Unmarshal(data, &dashboard)
	}
	if err != nil {
		t.Fatal(err)
	}
	panels := 0
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			panels++
			checkExpr(p.Title, target.Expr+" "+target.LegendFormat)
		}
	}
	if alerts == 0 || panels == 0 {
		t.Errorf("the test read %d alerts and %d dashboard panels, want at least one of each", alerts, panels)
	}
}
