package servecmd

import (
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serviceupdate"
)

func TestUpdateWithDowntimeRequiresConfirmation(t *testing.T) {
	g := &serviceupdate.Downtime{Service: "chat-1", Revision: 4, Duration: 40 * time.Second}
	const cost = "the cluster has no capacity for a second replica of chat-1, so the only replica must stop first, and the service will be unavailable until the new replica is ready (about 40s)"
	var out strings.Builder
	if err := confirmDowntime(g, strings.NewReader("Yes\n"), &out, true); err != nil || out.String() != cost+".\nContinue? [y/N] " {
		t.Errorf("confirmDowntime(\"Yes\") returned %v and printed %q, want success after the downtime prompt", err, out.String())
	}
	for reported, want := range map[string]string{"n\n": "the update was cancelled; chat-1 stays at revision 4", "": "the update was cancelled; chat-1 stays at revision 4"} {
		if err := confirmDowntime(g, strings.NewReader(reported), &out, true); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("confirmDowntime(%q) returned %v, want the error %q", reported, err, want)
		}
	}
	err := fault.From(confirmDowntime(g, strings.NewReader("y\n"), &out, false))
	if !strings.HasPrefix(err.Error(), cost) || err.Fault.Hint != "no changes were made; to accept the downtime, add --stop-first" {
		t.Errorf("confirmDowntime() without a terminal returned %v, want the downtime and a hint to add --stop-first", err.Fault)
	}
}

func TestUpdateThatFitsNowhereDoesNotSuggestStopFirst(t *testing.T) {
	gap := &serviceupdate.Downtime{Service: "chat-1", Blocked: &pb.Explanation{Reason: "no node has 9 GPUs", Remedy: "request at most 8 GPUs"}}
	var prompt strings.Builder
	f := fault.From(confirmDowntime(gap, strings.NewReader("y\n"), &prompt, true)).Fault
	if f.Message != "the new replica of chat-1 cannot start, even if the current replica stops first: no node has 9 GPUs" ||
		f.Hint != "no changes were made; request at most 8 GPUs" || prompt.Len() > 0 {
		t.Errorf("confirmDowntime() returned %v and printed %q, want an error that no node has 9 GPUs and no prompt", f, prompt.String())
	}
}
