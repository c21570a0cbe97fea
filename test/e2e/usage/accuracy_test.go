package usage

import (
	"fmt"
	"math"
	"os"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	phaseSeconds = 100
	maxError     = 0.01
	devicesText  = "devices: [{model: H100-80GB, count: 2, percent: 90}, {model: A100-40GB, count: 1, percent: %d}, {model: L4-24GB, count: 1}]\n"
)

// TestReportedHoursAreAccurateAcrossLeaderChange runs three jobs for three phases. The leader is
// killed in the second phase, in which one job also changes its utilization. The true hours come from
// the times that the jobs print.
func TestReportedHoursAreAccurateAcrossLeaderChange(t *testing.T) {
	if os.Getenv("LLMOS_TEST_USAGE") == "" {
		t.Skip("takes 6 minutes; run: make e2e-usage")
	}
	devices := writeFile(t, "devices.yaml", fmt.Sprintf(devicesText, 50))
	c := fixture.StartWithTimeout(t, rig.Config{Servers: 3, Agents: 1, Devices: devices, Timing: "fast"}, 10*time.Minute)
	jobs := []struct {
		model    string
		gpus     int
		percents []int // by phase; nil if the GPU reports no utilization
	}{{"H100-80GB", 2, []int{90, 90, 90}}, {"A100-40GB", 1, []int{50, 70, 50}}, {"L4-24GB", 1, nil}}
	for _, j := range jobs {
		var script strings.Builder
		for phase := range 3 {
			if j.model == "A100-40GB" {
				fmt.Fprintf(&script, "printf '%s' >%s.new; mv %[2]s.new %[2]s; ", fmt.Sprintf(devicesText, j.percents[phase]), devices)
			}
			fmt.Fprintf(&script, "date +%%s.%%N; sleep %d; ", phaseSeconds)
		}
		c.MustRun("run", "--name", strings.ToLower(j.model), "--gpus", fmt.Sprint(j.gpus), "--gpu-model", j.model, "--cpu", "0.1", "--memory", "64Mi",
			"--", "sh", "-c", script.String()+"date +%s.%N")
	}
	waitUntil := func(what string, done func(*pb.UsageDay) bool) {
		c.Must(wait.Poll(c.Ctx, func() error {
			resp, err := c.API.ListUsage(c.Ctx, &pb.ListUsageRequest{})
			total := &pb.UsageDay{}
			for _, d := range resp.GetDays() {
				total.Jobs, total.GpuMeasuredMilliMs = total.Jobs+d.Jobs, total.GpuMeasuredMilliMs+d.GpuMeasuredMilliMs
			}
			if !done(total) {
				return fmt.Errorf("waiting for %s: usage %v, error %v", what, total, err)
			}
			return nil
		}))
	}
	const measuredGPUs = 3
	waitUntil("the second phase", func(u *pb.UsageDay) bool { return u.GpuMeasuredMilliMs > measuredGPUs*1000*phaseSeconds*1200 })
	leader, err := c.Leader(c.Ctx)
	c.Must(err)
	leader.Kill()
	waitUntil("the jobs to finish", func(u *pb.UsageDay) bool { return u.Jobs == int64(len(jobs)) })

	rows := readReport(c, "--by", "model")
	for _, j := range jobs {
		out, err := c.Command(c.Ctx, "logs", strings.ToLower(j.model)+"-1").Output()
		c.Must(err)
		times := strings.Fields(string(out))
		var allocated, used float64
		for phase := range 3 {
			hours := float64(j.gpus) * (parseNumber(c, times[phase+1]) - parseNumber(c, times[phase])) / 3600
			allocated += hours
			if j.percents != nil {
				used += hours * float64(j.percents[phase]) / 100
			}
		}
		check := func(column string, want float64) {
			got := parseNumber(c, rows[j.model][column])
			t.Logf("%s %s: reported %.6f, true %.6f, error %+.3f%%", j.model, column, got, want, 100*(got-want)/want)
			if math.Abs(got-want) > maxError*want {
				t.Errorf("%s of %s differs from the true value by more than 1%%", column, j.model)
			}
		}
		check("gpu_hours", allocated)
		if j.percents != nil {
			check("measured_gpu_hours", allocated)
			check("used_gpu_hours", used)
		} else if got := rows[j.model]["used_gpu_hours"]; got != "" {
			t.Errorf("%s reports no utilization, but has %s used hours", j.model, got)
		}
	}
}
