package inspectcmd

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestJobReportIsPrintedAsText(t *testing.T) {
	for _, c := range []struct {
		name   string
		report *pb.JobReport
		want   string
	}{
		{"a training that failed once", &pb.JobReport{JobId: "train-1", Attempts: 2, EndedMs: 1, HeldMs: 3_600_000, WaitedMs: 4_000, Widest: 16, Devices: true,
			Parts: []*pb.TimePart{{Name: "preparing", Ms: 9_500, Share: 0.0026}, {Name: "steps", Ms: 3_500_000, Share: 0.972}, {Name: "again", Ms: 90_500, Share: 0.025}},
			Losses: []*pb.TimeLoss{{Epoch: 1, Cause: "rank 3: signal 9", Node: "gpu-4", Ms: 94_500, Parts: []*pb.TimePart{{Name: "again", Ms: 90_500}, {Name: "waiting", Ms: 4_000}}},
				{Epoch: 2, Cause: "was preempted", Ms: 10}}, LossesLeftOut: 3}, `
train-1 used 16 GPUs for 1h 0m, in 2 attempts, and was pending for 4.00s between attempts.
97.2% of that time was spent on useful training steps.

PART          TIME  SHARE  MEANS
steps      58m 20s  97.2%  useful training steps
again       1m 30s   2.5%  steps that were lost and had to be repeated
preparing    9.50s   0.3%  downloading files, images and the checkpoint

Time lost each time an attempt ended, until the next new step:

ATTEMPT    COST  NODE   WHY               OF THAT
      1  1m 34s  gpu-4  rank 3: signal 9  again 1m 30s, waiting 4.00s
      2   0.01s  -      was preempted
and 3 more with less time lost
`},
		{"a program without steps", &pb.JobReport{JobId: "plain-1", Attempts: 1, HeldMs: 90_000_000, Widest: 1, Parts: []*pb.TimePart{{Name: "unknown", Ms: 90_000_000, Share: 1}}}, `
plain-1 has used resources for 1 task for 1d 1h, in 1 attempt.

PART      TIME   SHARE  MEANS
unknown  1d 1h  100.0%  the tasks reported no steps, or their logs are gone

To report training steps, print lines such as "@llmos step=120" from the task.
`},
		{"one that waits", &pb.JobReport{JobId: "next-1"}, "\nnext-1 has not been allocated any resources yet\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var out strings.Builder
			writeJobReport(&out, nil, c.report)
			if got := "\n" + out.String(); got != c.want {
				t.Errorf("the job report is%s\nwant%s", got, c.want)
			}
		})
	}
}
