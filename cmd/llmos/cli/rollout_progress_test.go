package cli

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// TestServiceRolloutPrintsProgress checks the progress messages for services that become ready and
// for services that do not.
func TestServiceRolloutPrintsProgress(t *testing.T) {
	back := serviceView(1, replicaView(1, jobRunning, false, ""))
	back.Job.Serving.FailedRevision, back.Job.Serving.Revision, back.Job.Serving.Reason = 1, 2, "31 % of its requests failed"
	canary := serviceView(2, replicaView(0, jobRunning, true, ""))
	canary.Job.Serving.Rollout = pb.RolloutState_ROLLOUT_STATE_CANARY
	var b strings.Builder
	for _, story := range []struct {
		name  string
		views []*pb.JobView
	}{
		{"two replicas, one of which waits", []*pb.JobView{
			serviceView(2),
			serviceView(2, replicaView(0, jobPending, false, ""), replicaView(1, jobPending, false, "no node has a free device")),
			serviceView(2, replicaView(0, jobRunning, false, ""), replicaView(1, jobPending, false, "no node has a free device")),
			serviceView(2, replicaView(0, jobRunning, true, ""), replicaView(1, jobRunning, false, "its probes fail")),
			serviceView(2, replicaView(0, jobRunning, true, ""), replicaView(1, jobRunning, true, "")),
		}},
		{"it sleeps", []*pb.JobView{serviceView(0)}},
		{"a canary, then a revision that is taken back", []*pb.JobView{canary, back}},
		{"it ends again and again", []*pb.JobView{
			serviceView(1), crashedView(2), crashedView(3),
		}},
		{"it recovers from an earlier crash loop", []*pb.JobView{
			crashedView(3), serviceView(1, replicaView(3, jobRunning, true, "")),
		}},
	} {
		fmt.Fprintf(&b, "# %s\n", story.name)
		plain, drawn := &rolloutStatusFormatter{}, &rolloutStatusFormatter{tty: true}
		for i, v := range story.views {
			now := fixedNow.Add(time.Duration(2*i) * time.Second)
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
		if err := plain.err(); err != nil {
			fmt.Fprintf(&b, "failed: %v\n", err)
		} else {
			fmt.Fprintf(&b, "done: %v\n", plain.done)
		}
	}
	checkGolden(t, "unfolding.golden", b.String())
}
