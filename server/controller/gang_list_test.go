package controller_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"testing"

	"llmos/proto/ganglist"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// collectMessages commits all proposals, and returns the messages to agents.
func (r *testController) collectMessages() (messages []controller.SendMessage) {
	for effects := r.loop.Ready(); len(effects) > 0; effects = r.loop.Ready() {
		for _, effect := range effects {
			switch e := effect.(type) {
			case controller.SendMessage:
				messages = append(messages, e)
			case controller.ProposeCommands:
				results := r.applyEntry(e.Commands...)
				r.loop.Step(controller.StateChanged{State: r.log.State()}, r.now)
				r.loop.Step(controller.ProposalDone{ID: e.ID, Results: results}, r.now)
			}
		}
	}
	return messages
}

// startTensorFlowGang starts one rank on each node, and returns the assignments by node ID.
func startTensorFlowGang(t *testing.T, ranks int) (*testController, map[string]*pb.Assignment) {
	r := newTestController(t)
	for i := range ranks {
		r.openSession([]string{fmt.Sprintf("n-%03d/1", i), "cpu=1"})
	}
	r.collectMessages()
	r.mustApply(submitCommand(t, []string{"train", fmt.Sprint("count=", ranks), fmt.Sprintf("framework=%d", pb.Framework_FRAMEWORK_TENSORFLOW)}))
	assignments := map[string]*pb.Assignment{}
	for _, m := range r.collectMessages() {
		for _, a := range m.Message.GetDesired().GetAssignments() {
			assignments[m.NodeID] = a
		}
	}
	if len(assignments) != ranks {
		t.Fatalf("%d nodes got an assignment, want %d", len(assignments), ranks)
	}
	return r, assignments
}

// requestGangList returns the leader's answer, or nil.
func (r *testController) requestGangList(node string) (data []byte) {
	r.loop.Step(controller.GangListRequested{NodeID: node, Session: 1, Request: &pb.GangListRequest{JobId: "train-1", Epoch: 1}}, r.now)
	for _, m := range r.collectMessages() {
		data = append(data, m.Message.GetGangList().GetData()...)
	}
	return data
}

func TestNodesFetchTheGangListInATree(t *testing.T) {
	const ranks = 40
	r, compact := startTensorFlowGang(t, ranks)
	data := r.requestGangList("n-000")
	list, err := ganglist.Decode(data)
	if err != nil {
		t.Fatal(err)
	}
	digest := sha256.Sum256(data)
	served := map[string]int{} // by source; "" is the leader
	for node, a := range compact {
		source := a.GangList.GetSource().GetNodeId()
		served[source]++
		if len(a.Peers) > 0 || source != "" && !bytes.Equal(a.GangList.Sha256, digest[:]) {
			t.Errorf("the assignment of %s has %d peers and the reference %v, want only the list's digest", node, len(a.Peers), a.GangList)
		}
		if source != "" && compact[source].GangList.GetDepth() != a.GangList.Depth-1 {
			t.Errorf("node %s has the reference %v, want a source that is one step closer to the leader", node, a.GangList)
		}
	}
	if served[""] != 1 || len(served) != 4 {
		t.Errorf("the nodes fetch the list from %v, want one node from the leader and the others from three nodes", served)
	}
	for node, a := range compact {
		if ganglist.Expand(a, list); len(a.Peers) != ranks || a.GangList != nil {
			t.Errorf("the expanded assignment of %s is %v, want %d peers and no reference", node, a, ranks)
		}
	}
}

func TestLeaderSendsGangListOnceAndOnlyToTheGang(t *testing.T) {
	r, _ := startTensorFlowGang(t, 20)
	r.openSession([]string{"n-other/1"})
	r.collectMessages()
	if r.requestGangList("n-other") != nil {
		t.Error("a node outside the gang got the list, want no answer")
	}
	if r.requestGangList("n-005") == nil || r.requestGangList("n-005") != nil {
		t.Error("a node of the gang did not get exactly one answer to two requests")
	}
}
