package fsm

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
)

// This file determines whether ready nodes have all parts of an array's output. Each job of a reading
// array needs that result, so the result is cached between commands. A cached result always equals
// that of a new scan.

// maxCachedOutputs limits the entries of an availabilityCache.
const maxCachedOutputs = 64

// outputAvailability describes the parts of an output that no ready node has.
type outputAvailability struct {
	unreachable string // the indices, or "" if there are none
	hasLostPart bool   // no node at all has one of the parts
	awaited     string // the indices that are unreachable even with all reruns

	// The first and the last later version as of which all parts are reachable, or 0.
	firstRerun, lastRerun uint64
}

type availabilityCache struct{ scans map[outputKey]*outputScan }

type outputKey struct {
	artifact, array string
	newest          uint64
}

// outputScan is an outputAvailability, with the facts on which it depends.
type outputScan struct {
	result  outputAvailability
	key     outputKey
	cursor  *state.VersionCursor
	parts   map[uint64]partStatus // by version; includes replaced and later versions
	isReady map[string]bool       // by node ID
	nodeIDs []string              // the keys of isReady
}

// partStatus is the zero value for a version that is not a part of the output.
type partStatus struct {
	isPart, isLost, isReachable bool
	index                       int32
}

// find returns the availability of the output whose newest version is given.
func (c *availabilityCache) find(txn *state.Txn, newest *pb.ArtifactVersion) outputAvailability {
	key := outputKey{newest.Artifact, arrayoutput.ID(newest), newest.Version}
	scan := c.scans[key]
	if scan != nil && scan.revalidate(txn) {
		return scan.result
	}
	if c.scans == nil || scan == nil && len(c.scans) >= maxCachedOutputs {
		c.scans = map[outputKey]*outputScan{}
	}
	scan = &outputScan{key: key, cursor: txn.NewVersionCursor(key.artifact), parts: map[uint64]partStatus{}, isReady: map[string]bool{}}
	scan.run(txn, newest)
	c.scans[key] = scan
	return scan.result
}

func (s *outputScan) run(txn *state.Txn, newest *pb.ArtifactVersion) {
	versions := txn.ArtifactVersions(newest.Artifact)
	for _, v := range versions {
		if status := s.observe(txn, v); status.isPart {
			s.parts[v.Version] = status
		}
	}
	var unreachable []int32
	for _, part := range arrayoutput.Collect(newest, slices.Values(versions)).Parts {
		if status := s.parts[part.Version.Version]; !status.isReachable {
			unreachable = append(unreachable, part.Index)
			s.result.hasLostPart = s.result.hasLostPart || status.isLost
		}
	}
	if len(unreachable) > 0 {
		s.result.unreachable = arrayoutput.NameIndices(unreachable)
		s.findReruns(versions, unreachable)
	}
}

// findReruns adds the later versions to the result. versions must be sorted oldest first.
func (s *outputScan) findReruns(versions []*pb.ArtifactVersion, unreachable []int32) {
	needed := map[int32]bool{}
	for _, index := range unreachable {
		needed[index] = true
	}
	for _, v := range versions {
		status := s.parts[v.Version]
		if !status.isPart || v.Version <= s.key.newest {
			continue
		}
		if status.isReachable {
			delete(needed, status.index)
		} else {
			needed[status.index] = true
			unreachable = append(unreachable, status.index)
		}
		if len(needed) == 0 {
			s.result.firstRerun = cmp.Or(s.result.firstRerun, v.Version)
			s.result.lastRerun = v.Version
		}
	}
	awaited := slices.DeleteFunc(unreachable, func(index int32) bool { return !needed[index] })
	slices.Sort(awaited)
	s.result.awaited = arrayoutput.NameIndices(slices.Compact(awaited))
}

// observe returns the status of a version, and records the nodes that determine it. v may be nil.
func (s *outputScan) observe(txn *state.Txn, v *pb.ArtifactVersion) partStatus {
	if v == nil || arrayoutput.ID(v) != s.key.array {
		return partStatus{}
	}
	index, ok := arrayoutput.Index(v)
	if !ok {
		return partStatus{}
	}
	isReachable := slices.ContainsFunc(v.NodeIds, func(id string) bool {
		if _, isKnown := s.isReady[id]; !isKnown {
			s.isReady[id] = isReadyNode(txn, id)
			s.nodeIDs = append(s.nodeIDs, id)
		}
		return s.isReady[id]
	})
	return partStatus{isPart: true, isLost: arrayoutput.IsLost(v), isReachable: isReachable, index: index}
}

// revalidate reports whether the result still applies. If not, the caller must discard the scan.
func (s *outputScan) revalidate(txn *state.Txn) bool {
	for _, id := range s.nodeIDs {
		if isReadyNode(txn, id) != s.isReady[id] {
			return false
		}
	}
	for _, number := range s.cursor.Advance(txn) {
		if s.observe(txn, txn.ArtifactVersion(s.key.artifact, number)) != s.parts[number] {
			return false
		}
	}
	return true
}

func isReadyNode(txn *state.Txn, id string) bool {
	return txn.Node(id).GetState() == pb.NodeState_NODE_STATE_READY
}
