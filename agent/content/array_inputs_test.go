package content

import (
	"math/rand/v2"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestShardsOfPartsHaveEachFileOnce(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for _, c := range []struct{ parts, shards int }{{10_000, 64}, {300, 500}, {9, 7}} {
		parts := make([]*pb.ArrayOutputPart, c.parts)
		for i := range parts {
			parts[i] = &pb.ArrayOutputPart{Index: int32(i), Files: 2 + random.Int32N(4), SizeBytes: random.Int64N(1 << random.IntN(30))}
		}
		readers := map[[2]int]int{}
		manifests := 0
		for shard := range c.shards {
			ranges := shardOfParts(parts, shard, c.shards)
			if len(ranges) == 0 {
				t.Errorf("%+v: shard %d is empty", c, shard)
			}
			manifests += len(ranges)
			for _, r := range ranges {
				for file := range int(r.part.Files) {
					if r.contains(file, int(r.part.Files)) {
						readers[[2]int{int(r.part.Index), file}]++
					}
				}
			}
		}
		for i, part := range parts {
			for file := range int(part.Files) {
				if n := readers[[2]int{i, file}]; n != 1 {
					t.Fatalf("%+v: file %d of index %d is in %d shards, want 1", c, file, i, n)
				}
			}
		}
		if manifests >= c.parts+c.shards {
			t.Errorf("%+v: the tasks fetch %d manifests, want fewer than %d", c, manifests, c.parts+c.shards)
		}
	}
}
