package sessionmsg

import (
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// applyPartialHoldings returns the complete list that results from the previous list and a partial one. It
// modifies neither.
func applyPartialHoldings(previous, partial *pb.Holdings) *pb.Holdings {
	outdated := make(map[stored.Key]bool, len(partial.Holdings)+len(partial.Removed))
	for _, c := range partial.Removed {
		outdated[stored.KeyFromWire(c)] = true
	}
	for _, h := range partial.Holdings {
		outdated[stored.KeyFromWire(h.GetCheckpoint())] = true
	}
	kept := slices.DeleteFunc(slices.Clone(previous.GetHoldings()), func(h *pb.Holding) bool {
		return outdated[stored.KeyFromWire(h.GetCheckpoint())]
	})
	return &pb.Holdings{Holdings: append(kept, partial.Holdings...), TreeRetention: partial.TreeRetention}
}
