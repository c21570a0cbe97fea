package nvidia

import (
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestAgentOffersOnlyVisibleDevices(t *testing.T) {
	host := []*pb.Device{{Id: "GPU-aa", Index: 0}, {Id: "GPU-ab", Index: 1}, {Id: "MIG-x", Parent: "GPU-cc", Index: 2}, {Id: "MIG-y", Parent: "GPU-cc", Index: 2}}
	offered := func(v *visibleSet, devices []*pb.Device) string {
		var ids []string
		for _, d := range v.filterListed(slices.Clone(devices)) {
			ids = append(ids, d.Id)
		}
		return strings.Join(ids, " ")
	}
	for value, want := range map[string]string{
		"1": "GPU-ab", "1, 0": "GPU-aa GPU-ab", "2": "MIG-x MIG-y", "GPU-c": "MIG-x MIG-y", "MIG-y": "MIG-y", "GPU-ab,0": "GPU-aa GPU-ab",
		"": "", "-1": "", "NoDevFiles": "", "0,9,1": "GPU-aa", "GPU-a": "",
	} {
		if got := offered(newVisibleSet(value, true), host); got != want {
			t.Errorf("with CUDA_VISIBLE_DEVICES=%q, the devices are %q, want %q", value, got, want)
		}
	}
	if got := offered(newVisibleSet("", false), host); got != "GPU-aa GPU-ab MIG-x MIG-y" {
		t.Errorf("without CUDA_VISIBLE_DEVICES, the devices are %q, want all", got)
	}
	first := newVisibleSet("0", true)
	offered(first, host)
	if got := offered(first, []*pb.Device{{Id: "GPU-ab", Index: 0}}); got != "" {
		t.Errorf("after the indexes shifted, the devices are %q, want none", got)
	}
}

func TestErrorsOfHiddenGPUsAreIgnored(t *testing.T) {
	v := newVisibleSet("GPU-a,MIG-b1", true)
	v.filterListed([]*pb.Device{{Id: "GPU-a"}, {Id: "MIG-b0", Parent: "GPU-b"}, {Id: "MIG-b1", Parent: "GPU-b"}, {Id: "GPU-c"}})
	for gpu, want := range map[string]bool{"GPU-a": false, "GPU-b": false, "GPU-c": true, "": false} {
		if got := v.hides(gpu); got != want {
			t.Errorf("hides(%q) = %v, want %v", gpu, got, want)
		}
	}
}
