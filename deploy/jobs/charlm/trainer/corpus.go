package trainer

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
)

// This file encodes the training text and draws samples from it. The whole corpus is kept in
// memory. The samples of a step depend only on the seed, not on the number of ranks.

// VocabSize is the number of distinct symbols: newline and printable ASCII.
const VocabSize = 96

// Size limits of a corpus.
const (
	maxCorpusFiles     = 20_000
	maxCorpusBytes     = 8 << 20  // further files are skipped; see Corpus.Truncated
	maxCorpusFileBytes = 2 << 20  // larger files are unlikely to be prose
	minCorpusSymbols   = 20 << 10 // a smaller corpus is too small to learn from
)

// The text is divided into blocks. One block in every heldOutBlockInterval is held out for
// evaluation.
const (
	blockSymbols         = 512
	heldOutBlockInterval = 20
)

// Corpus is the training text, encoded as symbols from 0 to VocabSize-1.
type Corpus struct {
	Text      []byte
	Files     int
	Truncated bool // some files were skipped because of the size limits
}

// Digest returns a 12-character hash of the text.
func (c *Corpus) Digest() string {
	sum := sha256.Sum256(c.Text)
	return hex.EncodeToString(sum[:6])
}

// asciiReplacer maps typographic characters to ASCII equivalents.
var asciiReplacer = strings.NewReplacer("\u2018", "'", "\u2019", "'", "\u201c", `"`, "\u201d", `"`, "\u2013", "-", "\u2014", "-",
	"\u2026", "...", "\u2192", "->", "\u00d7", "x", "\u2264", "<=", "\u2265", ">=", "\u00a0", " ", "\t", "  ", "\r", "")

// encodeSymbols converts text to symbols. It drops characters outside the vocabulary and limits
// runs of newlines to two.
func encodeSymbols(text string) []byte {
	text = asciiReplacer.Replace(text)
	out := make([]byte, 0, len(text))
	newlines := 0
	for _, r := range text {
		switch {
		case r == '\n':
			if newlines++; newlines <= 2 {
				out = append(out, 0)
			}
		case r >= ' ' && r <= '~':
			newlines = 0
			out = append(out, byte(r-' ')+1)
		}
	}
	return out
}

// decodeSymbols converts symbols to text.
func decodeSymbols(symbols []byte) string {
	var b strings.Builder
	for _, s := range symbols {
		if s == 0 {
			b.WriteByte('\n')
		} else {
			b.WriteByte(s - 1 + ' ')
		}
	}
	return b.String()
}

// checkMinSize returns an error if the corpus is too small to train on.
func (c *Corpus) checkMinSize() error {
	if len(c.Text) < minCorpusSymbols {
		return fmt.Errorf("the corpus has %d characters in %d files, but training requires at least %d characters", len(c.Text), c.Files, minCorpusSymbols)
	}
	return nil
}

// isHeldOut reports whether the symbol at the given position is held out for evaluation.
func isHeldOut(at int) bool { return at/blockSymbols%heldOutBlockInterval == heldOutBlockInterval-1 }

// TrainingSample returns sample i of a step: a context window and the symbol that follows.
func (c *Corpus) TrainingSample(seed uint64, step, i, context int) (window []byte, next byte) {
	return c.pickWindow(splitMix64(splitMix64(seed)^splitMix64(uint64(step)<<32|uint64(uint32(i)))), context, false)
}

// HeldOutSample returns sample i of the held-out text.
func (c *Corpus) HeldOutSample(seed uint64, i, context int) (window []byte, next byte) {
	return c.pickWindow(splitMix64(splitMix64(seed)^uint64(i)), context, true)
}

// pickWindow draws pseudorandom positions until it finds one in the requested part of the text
// (held-out or training), and returns the sample at that position.
func (c *Corpus) pickWindow(state uint64, context int, heldOut bool) (window []byte, next byte) {
	positions := uint64(len(c.Text) - context)
	for {
		state = splitMix64(state)
		at := int(state%positions) + context
		if isHeldOut(at) == heldOut {
			return c.Text[at-context : at], c.Text[at]
		}
	}
}

// splitMix64 is the output function of SplitMix64. The result is the same on every platform.
func splitMix64(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
