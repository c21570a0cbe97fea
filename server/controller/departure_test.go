package controller_test

import "testing"

func TestDepartingNodeIsUnfitBeforeStateVersion7(t *testing.T) {
	r := newControllerAtVersion(t, 6)
	r.runCommand("hello n-a/1 leaves=60000")
	r.runCommand("settle")
	if n := r.log.State().Node("n-a"); n.Unfit == "" || n.Departure != nil || n.Drain != nil {
		t.Errorf("the node is %v, want an unfit node without a departure or a drain", n)
	}
}
