package content

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// TestFilesAreAssignedToBalancedShardsInOrder checks that files are assigned to shards in order, that
// no shard is empty if there are enough files, and that no shard exceeds its fair share by more
// than the largest file.
func TestFilesAreAssignedToBalancedShardsInOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		sizes := rapid.SliceOfN(rapid.Int64Range(0, 1000), 0, 40).Draw(t, "sizes")
		parts := rapid.IntRange(1, 12).Draw(t, "parts")
		files, total, largest := make([]inputFile, len(sizes)), int64(0), int64(0)
		for i, size := range sizes {
			files[i] = inputFile{Path: fmt.Sprintf("f-%03d", i), Size: size}
			total += size
			largest = max(largest, size)
		}
		of := assignFilesToShards(files, nil, parts)
		sums, counts := make([]int64, parts), make([]int, parts)
		for i, part := range of {
			if part < 0 || part >= parts || i > 0 && part < of[i-1] {
				t.Fatalf("file %d of the sizes %v is in shard %d, want valid shards in ascending order: %v", i, sizes, part, of)
			}
			sums[part] += files[i].Size
			counts[part]++
		}
		for part := range parts {
			if counts[part] == 0 && len(files) >= parts {
				t.Errorf("shard %d of %d is empty, want at least 1 file (sizes %v, shards %v)", part, parts, sizes, of)
			}
			if sums[part] > total/int64(parts)+2*largest {
				t.Errorf("shard %d of %d has %d of %d bytes, want a balanced share (sizes %v, shards %v)",
					part, parts, sums[part], total, sizes, of)
			}
		}
	})
}

func TestEqualSizedFilesAreShardedEvenly(t *testing.T) {
	files := make([]inputFile, 8)
	for i := range files {
		files[i] = inputFile{Path: fmt.Sprint(i), Size: 100}
	}
	for parts, want := range map[int][]int{1: {0, 0, 0, 0, 0, 0, 0, 0}, 3: {0, 0, 0, 1, 1, 1, 2, 2}, 4: {0, 0, 1, 1, 2, 2, 3, 3}, 8: {0, 1, 2, 3, 4, 5, 6, 7}} {
		if got := assignFilesToShards(files, nil, parts); !slices.Equal(got, want) {
			t.Errorf("assignFilesToShards() for %d shards = %v, want %v", parts, got, want)
		}
	}
}

// TestShardingSplitsOnlyIndexedSafetensorsFiles checks that the weight files listed in a
// safetensors index are split across the shards, and that every shard receives all other files.
func TestShardingSplitsOnlyIndexedSafetensorsFiles(t *testing.T) {
	files := []inputFile{{"m/config.json", 10}, {"m/model-1.safetensors", 500}, {"m/model-2.safetensors", 500}, {"m/model-3.safetensors", 500},
		{"m/model-4.safetensors", 300}, {"m/model.safetensors.index.json", 50}, {"m/tokenizer.json", 900}}
	index := []byte(`{"metadata": {}, "weight_map": {"a": "model-1.safetensors", "b": "model-2.safetensors", "c": "model-2.safetensors",
		"d": "model-3.safetensors", "e": "model-4.safetensors", "f": "../../etc/passwd"}}`)
	if got, want := assignFilesToShards(files, index, 2), []int{-1, 0, 0, 1, 1, -1, -1}; !slices.Equal(got, want) {
		t.Errorf("assignFilesToShards() = %v, want %v", got, want)
	}
	for name, bad := range map[string]string{"no JSON": "x", "nothing that is there": `{"weight_map": {"a": "other"}}`} {
		if got := assignFilesToShards(files, []byte(bad), 2); slices.Contains(got, -1) {
			t.Errorf("assignFilesToShards() with the invalid index %q = %v, want every file in a shard", name, got)
		}
	}
}
