package usagereport

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestUsageCSVEscapesFormulasAndLeavesUnknownValuesEmpty(t *testing.T) {
	const hour = milliMSInHour
	days := []*pb.UsageDay{
		{Day: 20_000, Queue: "old", User: "=1+1", GpuMilliMs: hour, GpuModels: []*pb.GpuModelUsage{{AllocatedMilliMs: hour}}},
		{Day: 20_001, Queue: "new", User: "ann", GpuMilliMs: 4 * hour, Waits: 2, WaitMs: 1500,
			GpuModels: []*pb.GpuModelUsage{{Model: "H100", AllocatedMilliMs: 4 * hour, MeasuredMilliMs: 2 * hour, UsedMilliMs: hour}}},
	}
	layout, err := ParseLayout(nil, []string{"h100=2.5", "1"})
	if err != nil {
		t.Fatal(err)
	}
	want := `queue,user,gpu_hours,measured_gpu_hours,used_gpu_hours,gpu_utilization,cost,used_cost,cpu_hours,jobs,started_jobs,wait_seconds,requests,prompt_tokens,completion_tokens
new,ann,4.000000,2.000000,1.000000,0.500000,10.000000,2.500000,0.000000,0,2,1.500,0,0,0
old,'=1+1,1.000000,0.000000,,,1.000000,,0.000000,0,0,0.000,0,0,0
`
	if got := string(CSV(days, layout)); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	if err := (Prices{"h100": 1}).CheckComplete(days); err == nil {
		t.Error("GPU hours without a model were accepted without a price")
	}
}
