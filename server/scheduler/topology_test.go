package scheduler

import "testing"

func TestClusterWithoutNVLinkLabelComputesNoNVLinkDomains(t *testing.T) {
	var nodes []Node
	for _, id := range []string{"a", "b", "c"} {
		nodes = append(nodes, Node{ID: id, Labels: map[string]string{"rack": id, "zone": "z"},
			Devices: []Device{{ID: id + ".0", Model: "H100-80GB", ShareFree: wholeDeviceShare, Available: true}}})
	}
	for _, job := range []Job{{}, {Within: "zone"}, {Prefer: "rack"}} {
		job.Roles = []Role{{Count: 2, Task: TaskRequest{GPUs: 1}}}
		free := newFreeCapacity(nodes, 0, modeFree)
		if _, ok := newGangPlacer(free).placeGang(&job); !ok {
			t.Fatalf("placeGang(%+v) failed, want a placement", job)
		}
		if free.domainsByLabel["rack"] == nil || free.domainsByLabel[nvlinkLabel] != nil {
			t.Errorf("job %+v: computed the domains %v, want racks and no NVLink domains", job, free.domainsByLabel)
		}
	}
}
