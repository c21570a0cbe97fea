package weights

import (
	pb "llmos/proto/llmos/v1"
)

// State is what the agent knows about a task's weights. Versions are identified by their serials.
type State struct {
	Loaded uint64 `json:"loaded"`
	Staged uint64 `json:"staged"`
	Failed uint64 `json:"failed"`
	Reason string `json:"reason"` // why Failed has failed
	// Loading is set during a reload. The engine can be paused then, so the next agent process must finish it.
	Loading       uint64 `json:"loading"`
	LoadingNumber int64  `json:"loading_number"`
	// Version describes Loading, or else Loaded. It is nil until the first reload.
	Version *pb.WeightVersion `json:"version,omitempty"`
}

// MustLoad reports whether the engine must change to target. The leader names only a staged version,
// unless a restore has rewound its state. The engine then keeps the weights that it has.
func (s *State) MustLoad(target *pb.WeightVersion) bool {
	return target.Serial != s.Loaded && target.Serial == s.Staged
}

// MustStage reports whether the agent must fetch and check next, which can be nil.
func (s *State) MustStage(next *pb.WeightVersion) bool {
	return next != nil && next.Serial != s.Staged && next.Serial != s.Failed && next.Serial != s.Loaded
}

// FinishLoad records that the engine serves v.
func (s *State) FinishLoad(v *pb.WeightVersion) {
	s.Loaded = v.Serial
	s.Version = v
	s.Staged = 0
	s.Loading = 0
}

// Report returns the report for the leader.
func (s *State) Report() *pb.WeightsReport {
	r := &pb.WeightsReport{Loaded: s.Loaded, Staged: s.Staged, Failed: s.Failed, Reason: s.Reason}
	if s.Version.GetSerial() == s.Loaded {
		r.LoadedVersion = s.Version
	}
	return r
}
