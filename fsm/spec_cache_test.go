package fsm

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestJobSpecCacheReusesSpecsWithinSizeLimit checks that a recently used spec stays cached, that
// the cache size is limited, and that large specs are not cached.
func TestJobSpecCacheReusesSpecsWithinSizeLimit(t *testing.T) {
	var k specCache
	first := &pb.JobSpec{}
	for i := range 10 * specCacheSize {
		if got := k.intern(&pb.JobSpec{}, [32]byte{1}, 100); i == 0 {
			first = got
		} else if got != first {
			t.Fatalf("intern() returned a new pointer for a recently used spec after %d other specs, want the cached pointer", i)
		}
		k.intern(&pb.JobSpec{}, [32]byte{2, byte(i), byte(i >> 8)}, 100)
	}
	if n := len(k.recent) + len(k.older); n > 2*specCacheSize {
		t.Errorf("the spec cache has %d entries, want at most %d", n, 2*specCacheSize)
	}
	large := &pb.JobSpec{}
	if got := k.intern(large, [32]byte{1}, maxCachedSpecBytes+1); got != large {
		t.Error("intern() of an oversized spec returned a cached spec, want its argument")
	}
}
