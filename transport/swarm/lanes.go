package swarm

import (
	"slices"

	"llmos/transport/chunk"
)

// This file divides content into lanes. Linux serializes buffered writes to one file, so a fetch
// can use several cores for writing only if consecutive chunks belong to different files. The
// chunkPicker alternates between the lanes, and requests the chunks of each lane in ascending order.

// numLanes is the number of lanes, and therefore the number of large files that a fetch fills at a
// time.
const numLanes = 8

// assignLanes returns the lane of each of n chunks. Each file goes to the lane with the fewest
// bytes so far. Consecutive small files share a lane until they add up to a full chunk, so that one
// frame can request them. The result depends only on the manifest, so all nodes of a chain fill the
// same files at the same time.
func assignLanes(n int, chunkAt func(i int) chunk.Chunk) []uint8 {
	lanes := make([]uint8, n)
	var laneBytes [numLanes]int64
	var lane uint8
	var runBytes int64 // bytes assigned since lane was selected
	for i := range lanes {
		k := chunkAt(i)
		if k.Offset == 0 && runBytes >= chunk.MaxSize {
			lane = uint8(slices.Index(laneBytes[:], slices.Min(laneBytes[:])))
			runBytes = 0
		}
		lanes[i] = lane
		laneBytes[lane] += int64(k.Size)
		runBytes += int64(k.Size)
	}
	return lanes
}
