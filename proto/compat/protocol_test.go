package compat_test

import (
	"fmt"
	"testing"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestReleaseMapsTheCountersOfEarlyReleases(t *testing.T) {
	for protocol, want := range map[uint32]uint32{0: 5, 2: 9, 3: 10, 11: 11, 12: 12} {
		if got := compat.Release(protocol); got != want {
			t.Errorf("Release(%d) = %d, want %d", protocol, got, want)
		}
	}
}

func TestReleaseOfVersionIsTheMinorPart(t *testing.T) {
	for version, want := range map[string]uint32{"0.11.0": 11, "0.10.0+2811.g292b40ef": 10, "0.1.2544+gd53cb9d1": 1, "5384be4": 0, "": 0} {
		if got := compat.ReleaseOfVersion(version); got != want {
			t.Errorf("ReleaseOfVersion(%q) = %d, want %d", version, got, want)
		}
	}
}

func TestCheckClientRejectsOnlyReleasesBeforeThePreviousOne(t *testing.T) {
	for _, value := range []any{"", "curl", compat.PreviousRelease, compat.ProtocolVersion, compat.ProtocolVersion + 5} {
		if err := compat.CheckClient([]string{fmt.Sprint(value)}); err != nil {
			t.Errorf("CheckClient(%v) = %v, want nil", value, err)
		}
	}
	for _, value := range []any{2, compat.PreviousRelease - 1} {
		if err := compat.CheckClient([]string{fmt.Sprint(value)}); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_OUTDATED {
			t.Errorf("CheckClient(%v) = %v, want an OUTDATED error", value, err)
		}
	}
}
