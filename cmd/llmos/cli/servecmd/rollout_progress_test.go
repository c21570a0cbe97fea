package servecmd

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

// TestServiceRolloutPrintsProgress checks the progress messages for services that become ready and
// for services that do not.
func TestServiceRolloutPrintsProgress(t *testing.T) {
	back := clitest.ServiceView(1, clitest.ReplicaView(1, clitest.JobRunning, false, ""))
	back.Job.Serving.FailedRevision, back.Job.Serving.Revision, back.Job.Serving.Reason = 1, 2, "31 % of its requests failed"
	canary := clitest.ServiceView(2, clitest.ReplicaView(0, clitest.JobRunning, true, ""))
	canary.Job.Serving.Rollout = pb.RolloutState_ROLLOUT_STATE_CANARY
	var b strings.Builder
	for _, story := range []struct {
		name  string
		views []*pb.JobView
	}{
		{"two replicas, one of which waits", []*pb.JobView{
			clitest.ServiceView(2),
			clitest.ServiceView(2, clitest.ReplicaView(0, clitest.JobPending, false, ""),
				clitest.ReplicaView(1, clitest.JobPending, false, "no node has a free device")),
			clitest.ServiceView(2, clitest.ReplicaView(0, clitest.JobRunning, false, ""),
				clitest.ReplicaView(1, clitest.JobPending, false, "no node has a free device")),
			clitest.ServiceView(2, clitest.ReplicaView(0, clitest.JobRunning, true, ""),
				clitest.ReplicaView(1, clitest.JobRunning, false, "its probes fail")),
			clitest.ServiceView(2, clitest.ReplicaView(0, clitest.JobRunning, true, ""),
				clitest.ReplicaView(1, clitest.JobRunning, true, "")),
		}},
		{"it sleeps", []*pb.JobView{clitest.ServiceView(0)}},
		{"a canary, then a revision that is taken back", []*pb.JobView{canary, back}},
		{"it ends again and again", []*pb.JobView{
			clitest.ServiceView(1), clitest.CrashedView(2), clitest.CrashedView(3),
		}},
		{"it recovers from an earlier crash loop", []*pb.JobView{
			clitest.CrashedView(3), clitest.ServiceView(1, clitest.ReplicaView(3, clitest.JobRunning, true, "")),
		}},
	} {
		fmt.Fprintf(&b, "# %s\n", story.name)
		plain, drawn := &RolloutStatusFormatter{}, &RolloutStatusFormatter{tty: true}
		for i, v := range story.views {
			now := clitest.FixedNow.Add(time.Duration(2*i) * time.Second)
			for _, line := range plain.Observe(v, now) {
				fmt.Fprintf(&b, "%s\n", line)
			}
			drawn.Observe(v, now)
			for _, line := range plain.DelayedMessages(now.Add(clibase.PendingReasonDelay)) {
				fmt.Fprintf(&b, "%s\n", line)
			}
			if live := drawn.StatusLine(now, clibase.DefaultTerminalWidth); live != "" {
				fmt.Fprintf(&b, "    %s\n", live)
			}
		}
		if err := plain.Err(); err != nil {
			fmt.Fprintf(&b, "failed: %v\n", err)
		} else {
			fmt.Fprintf(&b, "done: %v\n", plain.Done)
		}
	}
	clitest.CheckGolden(t, "unfolding.golden", b.String())
}
