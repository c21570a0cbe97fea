package nodestatus

import (
	"strings"
	"testing"
)

func TestDataDirFromOtherHostIsDetected(t *testing.T) {
	home := DataDirLocation{Host: "h1", MachineID: "m1", ProductID: "p1", BootID: "b1", Path: "/d", FileID: "fs1:7"}
	peerName := func(change func(*DataDirLocation)) DataDirLocation { p := home; change(&p); return p }
	rootless := peerName(func(p *DataDirLocation) { p.ProductID = "" })
	const foreign = "belongs to host h1, but this host is "
	for _, c := range []struct {
		what     string
		was, now DataDirLocation
		seen     dataDirEvidence
		want     string // part of the error, or empty if the agent may start
	}{
		{"the first start, or the first after an upgrade", DataDirLocation{}, home, dataDirEvidence{}, ""},
		{"the agent is started again", home, home, dataDirEvidence{}, ""},
		{"the host is started again", home, peerName(func(p *DataDirLocation) { p.BootID = "b2" }), dataDirEvidence{}, ""},
		{"renamed, and started again", home, peerName(func(p *DataDirLocation) { p.Host, p.BootID = "h9", "b2" }), dataDirEvidence{}, ""},
		{"renamed without root's rights", rootless, peerName(func(p *DataDirLocation) { p.ProductID, p.Host, p.BootID = "", "h9", "b2" }), dataDirEvidence{}, ""},
		{"a new disk controller, and the directory copied to a larger disk", home, peerName(func(p *DataDirLocation) { p.BootID, p.FileID = "b2", "fs2:9" }), dataDirEvidence{}, ""},
		{"installed anew, with the old data", home, peerName(func(p *DataDirLocation) { p.MachineID, p.BootID = "m2", "b2" }), dataDirEvidence{}, ""},
		{"a new mainboard", home, peerName(func(p *DataDirLocation) { p.ProductID, p.BootID = "p2", "b2" }), dataDirEvidence{}, ""},
		{"a container that is started again", peerName(func(p *DataDirLocation) { p.MachineID, p.ProductID = "", "" }),
			peerName(func(p *DataDirLocation) { p.MachineID, p.ProductID, p.Host = "", "", "3f2a" }), dataDirEvidence{}, ""},
		{"a container on a host that was started again", peerName(func(p *DataDirLocation) { p.MachineID, p.ProductID = "", "" }),
			peerName(func(p *DataDirLocation) { p.MachineID, p.ProductID, p.Host, p.BootID = "", "", "3f2a", "b2" }), dataDirEvidence{}, ""},

		{"an image of which each clone has its own identifiers", home, peerName(func(p *DataDirLocation) { p.Host, p.MachineID, p.ProductID, p.BootID = "h2", "m2", "p2", "b2" }), dataDirEvidence{}, foreign + "h2"},
		{"one home folder for all hosts", rootless, peerName(func(p *DataDirLocation) { p.Host, p.MachineID, p.ProductID, p.BootID = "h2", "m2", "", "b2" }), dataDirEvidence{}, foreign + "h2"},
		{"one home folder, and hosts that were installed from one image", peerName(func(p *DataDirLocation) { p.ProductID, p.Shared = "", true }),
			peerName(func(p *DataDirLocation) { p.Host, p.ProductID, p.BootID, p.Shared = "h2", "", "b2", true }), dataDirEvidence{}, foreign + "h2"},
		{"another host of the same name", home, peerName(func(p *DataDirLocation) { p.MachineID, p.ProductID, p.BootID = "m2", "p2", "b2" }), dataDirEvidence{}, foreign + "h1 (a different host with the same name)"},
		{"nothing but a task that the other host still runs", home, peerName(func(p *DataDirLocation) { p.Host, p.BootID = "h2", "b2" }), dataDirEvidence{HeldElsewhere: true}, foreign + "h2"},
		{"a copy beside its original", home, peerName(func(p *DataDirLocation) { p.Path, p.FileID = "/e", "fs1:8" }), dataDirEvidence{OriginalInUse: true},
			"/e on host h1 is a copy of /d, which another agent on the same host is using"},
	} {
		got := checkDataDirOwner(c.was, c.now, c.seen)
		if (got == nil) != (c.want == "") || got != nil && !strings.Contains(got.Error(), c.want) {
			t.Errorf("%s: checkDataDirOwner() = %v, want the error %q", c.what, got, c.want)
		}
	}
}
