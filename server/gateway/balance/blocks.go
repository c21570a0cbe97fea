package balance

import (
	"math"

	"github.com/zeebo/xxh3"
)

// Prompts are split into blocks for prefix matching. The first fixedSizeBlocks blocks have
// blockBytes bytes each, about 64 tokens of English text, which is enough to distinguish
// conversations. Each later block is 1/fixedSizeBlocks as long as all preceding text. Even a 64 MiB
// prompt therefore has few blocks, and the length of the cached prefix is accurate to 3%.
const (
	blockBytes      = 256
	fixedSizeBlocks = 32
)

// BytesInBlocks returns how many bytes the first n blocks of a prompt cover.
func BytesInBlocks(n int) int {
	if n <= fixedSizeBlocks {
		return n * blockBytes
	}
	const grows = 1 + 1.0/fixedSizeBlocks
	return int(fixedSizeBlocks * blockBytes * math.Pow(grows, float64(n-fixedSizeBlocks)))
}

// blockOffsets caches BytesInBlocks for prompts of up to about 64 MiB.
var blockOffsets = func() (out [321]int) {
	for n := range out {
		out[n] = BytesInBlocks(n)
	}
	return out
}()

// HashPromptBlocks returns the chained hashes of the prompt's complete blocks. Two prompts that
// start with the same n blocks have the same first n hashes. A trailing partial block is ignored.
func HashPromptBlocks(prompt []byte) []uint64 {
	if len(prompt) < blockBytes {
		return nil
	}
	out := make([]uint64, 0, min(len(prompt)/blockBytes, 4*fixedSizeBlocks))
	chain := uint64(0)
	for from := 0; ; {
		if len(out)+1 == len(blockOffsets) {
			return out
		}
		to := blockOffsets[len(out)+1]
		if to > len(prompt) {
			return out
		}
		chain = mix64(chain ^ xxh3.Hash(prompt[from:to]))
		out = append(out, chain)
		from = to
	}
}

// mix64 is the SplitMix64 finalizer, a bijection in which every input bit affects all output bits.
func mix64(z uint64) uint64 {
	z += 0x9e3779b97f4a7c15
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}

// maxOpeningBytes limits how much of a conversation's opening HashConversation reads.
const maxOpeningBytes = 4096

// HashConversation returns a value that is equal for all turns of a conversation. opening is the text
// of the messages before the first answer. The result is 0 if opening is empty.
func HashConversation(opening []byte) uint64 {
	if len(opening) == 0 {
		return 0
	}
	end := opening[max(len(opening)-maxOpeningBytes, 0):] // the start is often a shared system prompt
	return mix64(xxh3.Hash(end) + uint64(len(opening)))
}
