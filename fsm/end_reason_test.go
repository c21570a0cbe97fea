package fsm

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

func TestJobsAndAttemptsRecordWhyTheyEnded(t *testing.T) {
	const (
		fail    = "report n-b FAILED j-1.e1.r1 started=1 "
		stopped = "; report n-a STOPPED j-1.e1.r0; report n-b STOPPED j-1.e1.r1"
	)
	reason := func(kind pb.EndKind) *pb.EndReason { return &pb.EndReason{Kind: kind} }
	byRank1 := func(kind pb.EndKind) *pb.EndReason { return &pb.EndReason{Kind: kind, Rank: 1, NodeId: "n-b"} }
	byAnn := &pb.EndReason{Kind: pb.EndKind_END_KIND_STOPPED, User: "ann"}
	for _, c := range []struct {
		name, commands string
		job            string // the job to inspect; j-1 if empty
		want           *pb.EndReason
		requeued       bool // only the attempt has the reason
	}{
		{name: "success", commands: "report n-a SUCCEEDED j-1.e1.r0; report n-b SUCCEEDED j-1.e1.r1"},
		{name: "reported kind", commands: fail + "signal=9 kind=OUT_OF_MEMORY" + stopped, want: byRank1(pb.EndKind_END_KIND_OUT_OF_MEMORY)},
		{name: "released agent, exit code", commands: fail + "exit=3 reason=exit_3" + stopped, want: byRank1(pb.EndKind_END_KIND_PROGRAM_FAILED)},
		{name: "released agent, no start", commands: "report n-b FAILED j-1.e1.r1 exit=127" + stopped, want: byRank1(pb.EndKind_END_KIND_START_FAILED)},
		{name: "kind that an agent cannot know", commands: fail + "exit=3 kind=NODE_FAILED" + stopped, want: byRank1(pb.EndKind_END_KIND_TASK_FAILED)},
		{name: "blameless", commands: fail + "exit=3 blameless=1" + stopped, want: byRank1(pb.EndKind_END_KIND_INFRASTRUCTURE_FAILED), requeued: true},
		{name: "lost node overrides a peer's failure", commands: "report n-a FAILED j-1.e1.r0 exit=1; lose n-b j-1.e1.r1",
			want: byRank1(pb.EndKind_END_KIND_NODE_FAILED), requeued: true},
		{name: "preempted", commands: "plan evict j-1 1 PRIORITY" + stopped, want: reason(pb.EndKind_END_KIND_PREEMPTED), requeued: true},
		{name: "slow", commands: "plan evict j-1 1 SLOW task=j-1.e1.r1" + stopped, want: byRank1(pb.EndKind_END_KIND_SLOW), requeued: true},
		{name: "stopped", commands: "stop j-1 user=ann" + stopped, want: byAnn},
		{name: "time limit", commands: "stop j-1 failed=1" + stopped, want: reason(pb.EndKind_END_KIND_TIME_LIMIT)},
		{name: "element of a stopped array", commands: "submit a array=2; stop a-1 user=ann", job: "a-1_1", want: byAnn},
		{name: "stopped array", commands: "submit a array=2; stop a-1 user=ann", job: "a-1", want: byAnn},
		{name: "failed array", commands: "submit a array=1; stop a-1_0", job: "a-1", want: reason(pb.EndKind_END_KIND_ELEMENTS_FAILED)},
		{name: "dependency", commands: "submit d after=j; stop j-1" + stopped, job: "d-1", want: reason(pb.EndKind_END_KIND_DEPENDENCY_UNMET)},
	} {
		t.Run(c.name, func(t *testing.T) {
			run := func(version int) (*pb.Job, *pb.Attempt) {
				k := newScenario(t)
				setup := fmt.Sprintf("init c-1 version=%d; node n-a; node n-b; submit j count=2; plan j-1 1 n-a//20000 n-b; ", version)
				for line := range strings.SplitSeq(setup+c.commands, "; ") {
					if result := k.runLine(line); !strings.HasPrefix(result, "ok") {
						t.Fatalf("command %q returned %q, want ok", line, result)
					}
				}
				if c.job != "" {
					return k.fsm.State().Job(c.job), nil
				}
				return k.fsm.State().Job("j-1"), k.fsm.State().Attempt("j-1", 1)
			}

			job, attempt := run(stateversion.EndReasons)
			wantOnJob := c.want
			if c.requeued {
				wantOnJob = nil
			}
			if !proto.Equal(job.EndReason, wantOnJob) {
				t.Errorf("the job's end reason is {%v}, want {%v}", job.EndReason, wantOnJob)
			}
			if attempt != nil && !proto.Equal(attempt.EndReason, c.want) {
				t.Errorf("the attempt's end reason is {%v}, want {%v}", attempt.EndReason, c.want)
			}

			job, attempt = run(stateversion.EndReasons - 1)
			if job.EndReason != nil || attempt.GetEndReason() != nil {
				t.Errorf("the released state version stored the end reasons {%v} and {%v}, want none", job.EndReason, attempt.GetEndReason())
			}
			if got := compat.AttemptEndKind(attempt); c.requeued && got != c.want.Kind {
				t.Errorf("AttemptEndKind() of a released record = %v, want %v", got, c.want.Kind)
			}
		})
	}
}
