package drills

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/test/manual"
)

// prometheusURL is the URL of a Prometheus server.
type prometheusURL string

// startPrometheus uses the manual's configuration with the given targets. Alerts fire without
// delay.
func startPrometheus(t *testing.T, root string, targets []string) prometheusURL {
	page, err := manual.Read("docs/admin/monitoring.md")
	mustSucceed(t, err)
	var config string
	for _, b := range page.Blocks {
		if strings.Contains(b.Text, "rule_files") {
			config = b.Text
		}
	}
	dir := t.TempDir()
	rules, err := os.ReadFile(filepath.Join(root, "deploy/watch/alerts.yaml"))
	mustSucceed(t, err)
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "alerts.yaml"), regexp.MustCompile(`for: \w+`).ReplaceAll(rules, []byte("for: 0s")), 0o644))
	config = strings.NewReplacer("/usr/lib/llmos/deploy/watch", dir, "10.0.0.1:7390", targets[0], "10.0.0.2:7390", targets[1], "10.0.0.3:7390", targets[2]).Replace(config)
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte("global: {scrape_interval: 1s, evaluation_interval: 1s}\n"+config), 0o644))
	addr := "127.0.0.1:" + freePort(t)
	startBackgroundProgram(t, programPathOrSkip(t, "prometheus"), "--config.file", filepath.Join(dir, "prometheus.yml"), "--web.listen-address", addr)
	return prometheusURL("http://" + addr)
}

// query returns the labels of the series that match expr.
func (p prometheusURL) query(expr string) (labels []map[string]string, err error) {
	resp, err := http.Get(string(p) + "/api/v1/query?query=" + url.QueryEscape(expr))
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var answer struct {
		Error string
		Data  struct {
			Result []struct{ Metric map[string]string }
		}
	}
	if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil || answer.Error != "" {
		return nil, fmt.Errorf("the Prometheus query %s failed: %s (%w)", expr, answer.Error, err)
	}
	for _, r := range answer.Data.Result {
		labels = append(labels, r.Metric)
	}
	return labels, nil
}

// waitForSeries waits until expr has a result, or until it has none if present is false.
func (p prometheusURL) waitForSeries(t *testing.T, expr string, present bool) {
	t.Helper()
	wait.NoError(t, func() error {
		series, err := p.query(expr)
		if err == nil && len(series) > 0 != present {
			err = fmt.Errorf("the Prometheus query %s returned %v, want a nonempty result: %t", expr, series, present)
		}
		return err
	})
}

func firingAlertsQuery(alerts string) string {
	return `ALERTS{alertstate="firing",alertname=~"` + alerts + `"}`
}

func dashboardQueries(t *testing.T, root string) (queries []string) {
	text, err := os.ReadFile(filepath.Join(root, "deploy/watch/board.json"))
	mustSucceed(t, err)
	var board struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	mustSucceed(t, json.Unmarshal(text, &board))
	for _, p := range board.Panels {
		for _, target := range p.Targets {
			queries = append(queries, strings.ReplaceAll(target.Expr, "$queue", ".*"))
		}
	}
	return queries
}

// TestPrometheusShowsDashboardAndDrillAlerts loads a cluster until every panel has data. It then
// stops a server during a key rotation, and restores the cluster from the store of its automatic
// backups.
func TestPrometheusShowsDashboardAndDrillAlerts(t *testing.T) {
	programPathOrSkip(t, "prometheus")
	root, err := rig.Root()
	mustSucceed(t, err)
	targets, gateway, store := []string{"127.0.0.1:" + freePort(t), "127.0.0.1:" + freePort(t), "127.0.0.1:" + freePort(t)}, "127.0.0.1:"+freePort(t), t.TempDir()
	devices := filepath.Join(t.TempDir(), "devices.yaml")
	mustSucceed(t, os.WriteFile(devices, []byte("devices: [{model: H100-80GB, count: 2, percent: 90}]\n"), 0o644))
	c := startCluster(t, rig.Config{Servers: 3, Agents: 2, Devices: devices, ServerArgs: func(i int) []string {
		return []string{"--metrics", targets[i%3], "--gateway", []string{gateway, "none", "none"}[i%3], "--backup-store", store}
	}})
	p := startPrometheus(t, root, targets)

	c.mustRunCLI("run", "--name", "train", "-n", "2", "--gpus", "1", "--store", "/nonexistent", "--workdir", t.TempDir(), "--checkpoint-path", "out", "--", "sh", "-c",
		`[ "$RANK" = 0 ] && mkdir out && echo weights >out/.s && mv out/.s out/step-1; for i in 1 2 3 4; do echo "@llmos step=$i"; sleep 1; done; sleep 600`)
	c.mustRunCLI("run", "--name", "waits", "-n", "4", "--gpus", "1", "--", "true")
	c.mustRunCLI("serve", "--name", "web", "--", "sh", "-c", `exec python3 -m http.server "$LLMOS_PORT_HTTP"`)
	request, err := http.NewRequest("GET", "http://"+gateway+"/services/web/", nil)
	mustSucceed(t, err)
	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(c.mustRunCLI("key", "create", "--quiet")))
	// A server writes its first automatic backup only after 10 minutes, so the test provides one.
	backups := filepath.Join(c.Servers[0].DataDir, "backups")
	mustSucceed(t, os.MkdirAll(backups, 0o700))
	c.mustRunCLI("backup", filepath.Join(backups, "at-2026-01-01T00-00-00Z.llmos-backup"))
	queries := dashboardQueries(t, root)
	for _, expr := range queries {
		resp, err := http.DefaultClient.Do(request)
		mustSucceed(t, err)
		mustSucceed(t, resp.Body.Close())
		p.waitForSeries(t, expr, true)
	}
	t.Logf("all %d dashboard queries return data", len(queries))
	for _, alert := range []string{"LlmosJobStalled", "LlmosJobStoreFails"} {
		p.waitForSeries(t, `ALERTS{alertname="`+alert+`",job_id="train-1"}`, true)
	}
	p.waitForSeries(t, firingAlertsQuery("LlmosTooFewVoters|LlmosClusterPaused|LlmosKeyRotationStuck|LlmosBackupStoreFails"), false)

	c.Servers[0].Kill()
	mustSucceed(t, c.WaitLeader(c.Ctx))
	c.mustRunCLI("keys", "rotate", "gossip")
	p.waitForSeries(t, firingAlertsQuery("LlmosKeyRotationStuck"), true)
	mustSucceed(t, c.Servers[0].Start()) // uploads its backups
	p.waitForSeries(t, firingAlertsQuery("LlmosKeyRotationStuck"), false)
	wait.NoError(t, func() error {
		if stored, _ := filepath.Glob(store + "/@backups/*/*/at-*"); len(stored) == 0 {
			return fmt.Errorf("the store %s has no backup, want the uploaded automatic backup", store)
		}
		return nil
	})

	for _, s := range c.Servers {
		s.Kill()
	}
	_, out, err := c.Restore(c.Ctx, store, "--key", c.Servers[1].DataDir)
	if err != nil {
		t.Fatalf("Restore() from the store = %v, want success; output:\n%s", err, out)
	}
	p.waitForSeries(t, firingAlertsQuery("LlmosClusterPaused"), true)
	p.waitForSeries(t, firingAlertsQuery("LlmosTooFewVoters"), true)
	c.mustRunCLI("resume")
	p.waitForSeries(t, firingAlertsQuery("LlmosClusterPaused"), false)
}
