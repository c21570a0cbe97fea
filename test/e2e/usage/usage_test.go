// Package usage tests GPU usage reports and idle GPU policies with real processes and simulated GPUs.
package usage

import (
	"encoding/csv"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

// readReport runs `llmos queue usage -o csv`, and returns the rows by their first cell.
func readReport(c *fixture.Cluster, args ...string) map[string]map[string]string {
	c.T.Helper()
	out, err := c.Command(c.Ctx, append([]string{"queue", "usage", "-o", "csv"}, args...)...).Output()
	c.Must(err)
	records, err := csv.NewReader(strings.NewReader(string(out))).ReadAll()
	c.Must(err)
	rows := map[string]map[string]string{}
	for _, record := range records[1:] {
		rows[record[0]] = map[string]string{}
		for i, name := range records[0] {
			rows[record[0]][name] = record[i]
		}
	}
	return rows
}

func parseNumber(c *fixture.Cluster, text string) float64 {
	c.T.Helper()
	n, err := strconv.ParseFloat(text, 64)
	c.Must(err)
	return n
}

func checkMatch(t *testing.T, text, pattern string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(text) {
		t.Errorf("the text does not match %q:\n%s", pattern, text)
	}
}

func TestIdlePolicyAndUsageReport(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for three utilization samples")
	}
	devices := writeFile(t, "devices.yaml", "devices: [{model: idle-8GB, count: 2, percent: 0}, {model: busy-8GB, count: 1, percent: 60}, {model: silent-8GB, count: 1}]\n")
	metrics := fixture.FreeAddr(t)
	c := fixture.Start(t, rig.Config{Servers: 1, Agents: 1, Devices: devices, Timing: "fast", ExtraServerArgs: []string{"--metrics", metrics}})
	notifications := make(chan string, 16)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a truncated body fails the comparison
		notifications <- string(body)
	}))
	defer receiver.Close()
	c.MustRun("notify", "allow", receiver.URL)
	c.MustRun("notify", "add", "hook", "--url-file", writeFile(t, "url", receiver.URL))
	c.MustRun("queue", "apply", writeFile(t, "queues.yaml",
		"queues:\n- {name: strict, idle_gpus: {warn_after: 1s, stop_after: 2s}, children: [{name: lab}]}\n- {name: lenient, idle_gpus: {warn_after: 1s}}\n"))
	run := func(name, queue, model string, args ...string) {
		args = append([]string{"run", "--name", name, "--queue", queue, "--gpus", "1", "--gpu-model", model + "-8GB", "--cpu", "0.1", "--memory", "64Mi"}, args...)
		c.MustRun(append(args, "--", "sh", "-c", "trap 'exit 0' TERM; sleep 600 & wait")...)
	}
	run("busy", "strict/lab", "busy")
	run("silent", "strict/lab", "silent")
	run("warned", "lenient", "idle", "--notify", "hook:idle")
	run("stopped", "strict/lab", "idle", "--retries", "3")

	checkMatch(t, c.WaitForOutput("GPUs have been idle for", "why", "warned-1"), "llmos stop warned-1")
	wait.Receive(t, "the notification about idle GPUs", notifications, func(body string) bool { return strings.Contains(body, `"type":"job.idle"`) })
	stopped := c.WaitForJob("stopped-1", "the job to fail", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED }).Job
	if stopped.EndReason.GetKind() != pb.EndKind_END_KIND_GPUS_IDLE || stopped.Epoch != 1 || stopped.ExitCode != 124 {
		t.Errorf("the idle job ended as %v, want END_KIND_GPUS_IDLE and exit code 124 in the first attempt", stopped)
	}
	for _, job := range []string{"busy-1", "silent-1", "warned-1"} {
		c.WaitForJob(job, "the job to be running", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_RUNNING })
	}
	resp, err := http.Get("http://" + metrics + "/metrics")
	c.Must(err)
	defer resp.Body.Close()
	scrape, err := io.ReadAll(resp.Body)
	c.Must(err)
	if got := regexp.MustCompile(`(?m)^llmos_job_gpu_idle_seconds\S*`).FindAllString(string(scrape), -1); len(got) != 1 || !strings.Contains(got[0], `job_id="warned-1"`) {
		t.Errorf("the idle metric has the series %q, want only warned-1", got)
	}
	checkReport(t, c)
}

// checkReport checks the flags of `llmos queue usage` while the jobs are running.
func checkReport(t *testing.T, c *fixture.Cluster) {
	wait.For(t, "measured time of the busy job", func() bool { return readReport(c, "--by", "model")["busy-8GB"]["used_gpu_hours"] != "" })
	rows := readReport(c, "--by", "model", "--price", "BUSY-8GB=3600", "--price", "7200")
	for model, want := range map[string]string{"idle-8GB": "0.000000", "silent-8GB": ""} {
		if got := rows[model]["used_gpu_hours"]; got != want {
			t.Errorf("model %s has %q used hours, want %q", model, got, want)
		}
	}
	if got := parseNumber(c, rows["busy-8GB"]["gpu_utilization"]); math.Abs(got-0.6) > 0.001 {
		t.Errorf("the busy GPU has a utilization of %v, want 0.6", got)
	}
	for model, price := range map[string]float64{"busy-8GB": 3600, "silent-8GB": 7200} {
		if got, want := parseNumber(c, rows[model]["cost"]), price*parseNumber(c, rows[model]["gpu_hours"]); math.Abs(got-want) > 0.01 {
			t.Errorf("model %s costs %v, want %v", model, got, want)
		}
	}
	checkMatch(t, c.MustRun("queue", "usage", "--by", "model"), `(?m)^silent-8GB +\S+ +- +unknown +unknown$`)
	if got := readReport(c)["strict/lab"]["started_jobs"]; got != "3" {
		t.Errorf("queue strict/lab has %q started jobs, want 3", got)
	}

	for day := range readReport(c, "--by", "day") {
		date, err := time.Parse(time.DateOnly, day)
		c.Must(err)
		for args, want := range map[string]bool{
			fmt.Sprintf("--from %s --to %[1]s", day):                                true,
			"--month " + date.Format("2006-01"):                                     true,
			"--to " + date.AddDate(0, 0, -1).Format(time.DateOnly):                  false,
			"--month " + date.AddDate(0, 0, -date.Day()).Format("2006-01"):          false,
			"--to 2999-01-01 --from " + date.AddDate(0, 0, 1).Format(time.DateOnly): false,
		} {
			if _, got := readReport(c, strings.Fields("--by day "+args)...)[day]; got != want {
				t.Errorf("the report for %s includes %s: %v, want %v", args, day, got, want)
			}
		}
	}
	out, err := c.Command(c.Ctx, "queue", "usage", "--price", "busy-8GB=1").CombinedOutput()
	if err == nil {
		t.Error("a report with missing prices succeeded")
	}
	checkMatch(t, string(out), "there is no price for idle-8GB, silent-8GB")
	out, err = c.Command(c.Ctx, "queue", "usage", "--price", "1", "--price", "other=2").CombinedOutput()
	c.Must(err)
	checkMatch(t, string(out), `the price for "other" was not used`)
}
