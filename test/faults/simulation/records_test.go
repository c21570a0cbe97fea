//go:build !race

package simulation

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// isNameOf reports whether llmos uses an artifact name for a kind. A node can keep content that has no record.
func isNameOf(kind pb.ArtifactKind, name string) bool {
	return stored.Purpose(nil, name, nil).Kind == kind
}

// checkRecords requires that each artifact has the kind and the owner that an upgrade would derive, also after
// an adoption, and that the indices of an array agree on their pin and their copies.
func (p *promises) checkRecords(before *state.State) {
	st := p.c.State()
	if st.SameArtifacts(before) || !st.Supports(stateversion.Purposes) {
		return
	}
	for a := range st.Artifacts() {
		if a == before.Artifact(a.Name) || a.Purpose.GetKind() == stored.Image { // no earlier release has images
			continue
		}
		if want := stored.Purpose(nil, a.Name, st.ArtifactVersion(a.Name, a.Newest)); !proto.Equal(a.Purpose, want) {
			p.c.Failf("artifact %s has the purpose {%v}, want {%v}", a.Name, a.Purpose, want)
		}
		for _, record := range arrayoutput.Records(slices.Collect(st.ArtifactVersions(a.Name))) {
			first := record[0]
			for _, v := range record[1:] {
				if (v.Pin == nil) != (first.Pin == nil) || v.Copies != first.Copies {
					p.c.Failf("versions %d and %d of %s are one output, but differ in pin or copies", first.Version, v.Version, a.Name)
				}
			}
		}
	}
}
