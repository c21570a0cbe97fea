//go:build amd64 || arm64

package codec

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

// guardedArena allocates misaligned buffers with guard bytes around them, and detects writes
// outside the buffers.
type guardedArena struct {
	t    *testing.T
	mem  []byte
	free int
	ends []int
}

func newGuardedArena(t *testing.T) *guardedArena {
	a := &guardedArena{t: t, mem: bytes.Repeat([]byte{guardByte}, 1<<16)}
	return a
}

func (a *guardedArena) allocBuffer(size, align int) []byte {
	from := (a.free+63)&^63 + 64 + align
	a.free = from + size
	a.ends = append(a.ends, from, a.free)
	return a.mem[from:a.free:a.free]
}

func (a *guardedArena) checkGuardBytes(what string) {
	a.t.Helper()
	last := 0
	for i := 0; i <= len(a.ends); i += 2 {
		next := len(a.mem)
		if i < len(a.ends) {
			next = a.ends[i]
		}
		for at := last; at < next; at++ {
			if a.mem[at] != guardByte {
				a.t.Fatalf("%s: the kernel wrote at arena offset %d, want no write outside its buffers", what, at)
			}
		}
		if i < len(a.ends) {
			last = a.ends[i+1]
		}
	}
}

// kernelCase runs one kernel on n elements, with buffers from a guardedArena. The result must be
// the same for the SIMD and the portable implementation.
type kernelCase struct {
	name  string
	group int // n must be a multiple of group
	run   func(a *guardedArena, in *rand.Rand, n, align int) []byte
}

func fillRandom(in *rand.Rand, p []byte, max int) []byte {
	for i := range p {
		p[i] = byte(in.IntN(max))
	}
	return p
}

func kernelCases() []kernelCase {
	cases := []kernelCase{
		{"split16", 1, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			src, hi, lo := fillRandom(in, a.allocBuffer(2*n, align), 256), a.allocBuffer(n, align), a.allocBuffer(n, 3)
			splitPlanes16(hi, lo, src)
			back := a.allocBuffer(2*n, align+1)
			joinPlanes16(back, hi, lo)
			return checkKernelRoundTrip(a, src, back, hi, lo)
		}},
		{"delta16", 1, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			src, hi, lo := fillRandom(in, a.allocBuffer(2*n, align), 256), a.allocBuffer(n, align), a.allocBuffer(n, 3)
			base := fillRandom(in, a.allocBuffer(2*n, 5), 256)
			encodeDelta16(hi, lo, src, base)
			decodeDelta16(base, hi, lo, base)
			return checkKernelRoundTrip(a, src, base, hi, lo)
		}},
		{"split32", 1, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			src, p3, p2 := fillRandom(in, a.allocBuffer(4*n, align), 256), a.allocBuffer(n, align), a.allocBuffer(n, 3)
			p1, p0, back := a.allocBuffer(n, 2), a.allocBuffer(n, 1), a.allocBuffer(4*n, 1)
			splitPlanes32(p3, p2, p1, p0, src)
			joinPlanes32(back, p3, p2, p1, p0)
			return checkKernelRoundTrip(a, src, back, p3, p2, p1, p0)
		}},
		{"delta32", 1, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			src, p3, p2 := fillRandom(in, a.allocBuffer(4*n, align), 256), a.allocBuffer(n, align), a.allocBuffer(n, 3)
			p1, p0, base := a.allocBuffer(n, 2), a.allocBuffer(n, 1), fillRandom(in, a.allocBuffer(4*n, 1), 256)
			encodeDelta32(p3, p2, p1, p0, src, base)
			decodeDelta32(base, p3, p2, p1, p0, base)
			return checkKernelRoundTrip(a, src, base, p3, p2, p1, p0)
		}},
		{"rotate", 1, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			src, turned, back := fillRandom(in, a.allocBuffer(n, align), 256), a.allocBuffer(n, 3), a.allocBuffer(n, align)
			rotateSignBit(turned, src)
			unrotateSignBit(back, turned)
			return checkKernelRoundTrip(a, src, back, turned)
		}},
		{"remap", 1, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			shift, base := uint(in.IntN(maxRawLowBits+1)), byte(in.IntN(256))
			var table, inverse [16]byte
			for i, r := range in.Perm(16) {
				table[i], inverse[r] = byte(r), byte(i)
			}
			src, ranks := fillRandom(in, a.allocBuffer(n, align), 256), a.allocBuffer(n, 1)
			symbolsToRanks(ranks, src, shift, base, &table)
			back := append(a.allocBuffer(n, align)[:0], ranks...)
			ranksToSymbols(back, shift, base, &inverse)
			for i := range src {
				src[i] = src[i] >> shift << shift
			}
			return checkKernelRoundTrip(a, src, back, ranks)
		}},
		{"compact", digitGroupSize, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			limit := byte(1)<<(1+in.IntN(4)) - 1
			src := fillRandom(in, a.allocBuffer(n, align), int(limit)+1+in.IntN(20))
			digits := append(a.allocBuffer(n, 1)[:0], src...)
			for i, v := range digits {
				digits[i] = min(v, limit)
			}
			rest := a.allocBuffer(n+bufferSlack, align)
			kept := compactOverflow(rest, src, limit)
			inPlace := append(a.allocBuffer(n+bufferSlack, 2)[:0], src...)
			if again := compactOverflow(inPlace[:n+bufferSlack], inPlace, limit); !bytes.Equal(inPlace[:again], rest[:kept]) {
				a.t.Fatal("compactOverflow() in place produced different bytes, want the same result as with a separate buffer")
			}
			if took := expandOverflow(digits, rest, limit); took != kept {
				a.t.Fatalf("expandOverflow() consumed %d bytes, want %d", took, kept)
			}
			return checkKernelRoundTrip(a, src, digits, rest[:kept])
		}},
		{"classes", 1, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			exponents, src := fillRandom(in, a.allocBuffer(n, align), 8), fillRandom(in, a.allocBuffer(n, 1), 256)
			key, back := a.allocBuffer(n, align), a.allocBuffer(n, 5)
			classifyExponents(key, exponents, &[3]byte{2, 3, 6})
			clear(back)
			made := [][]byte{key}
			for class := range byte(classCount) {
				part := a.allocBuffer(n+bufferSlack, 3)
				kept := partitionByClass(part, src, key, class)
				if took := mergeByClass(back, part, key, class); took != kept {
					a.t.Fatalf("mergeByClass() consumed %d bytes, want %d", took, kept)
				}
				made = append(made, part[:kept])
			}
			return checkKernelRoundTrip(a, src, back, made...)
		}},
		{"skip", digitGroupSize, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			src := a.allocBuffer(n, align)
			clear(src)
			for range n / 50 {
				src[in.IntN(n)] = byte(in.IntN(256))
			}
			kept, mask, back := a.allocBuffer(n+bufferSlack, 1), a.allocBuffer(n/64, 1), a.allocBuffer(n, 2)
			size := removeZeroGroups(kept, mask, src)
			inPlace := append(a.allocBuffer(n+bufferSlack, 2)[:0], src...)
			if again := removeZeroGroups(inPlace[:n+bufferSlack], mask, inPlace); !bytes.Equal(inPlace[:again], kept[:size]) {
				a.t.Fatal("removeZeroGroups() in place produced different bytes, want the same result as with a separate buffer")
			}
			if took := restoreZeroGroups(back, mask, kept); took != size {
				a.t.Fatalf("restoreZeroGroups() consumed %d bytes, want %d", took, size)
			}
			return checkKernelRoundTrip(a, src, back, kept[:size], mask)
		}},
	}
	for width := uint(1); width < 8; width++ {
		cases = append(cases, kernelCase{fmt.Sprintf("field %d", width), digitGroupSize, func(a *guardedArena, in *rand.Rand, n, align int) []byte {
			shift := uint(in.IntN(int(9 - width)))
			mask := byte(1<<width-1) << shift
			src := fillRandom(in, a.allocBuffer(n, align), 256)
			packed := appendBitField(nil, src, noLimit, shift, width)
			back := append(a.allocBuffer(n, align)[:0], src...)
			for i := range back {
				back[i] ^= mask
			}
			unpackBitField(back, packed, ^mask, shift, width)
			limited := appendBitField(nil, src, 0x35, shift, width)
			return checkKernelRoundTrip(a, src, back, packed, limited)
		}})
	}
	return cases
}

// checkKernelRoundTrip checks that a round trip returned the original bytes, and returns the
// concatenation of the intermediate results in made.
func checkKernelRoundTrip(a *guardedArena, want, got []byte, made ...[]byte) []byte {
	a.t.Helper()
	if !bytes.Equal(want, got) {
		a.t.Fatal("the kernel's round trip produced different bytes, want the original input")
	}
	return bytes.Join(made, nil)
}

func TestSIMDKernelsMatchPortableKernels(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	if !useSIMD {
		t.Skip("this CPU lacks the SIMD instructions that the kernels use")
	}
	hasWide := useAVX512
	defer func() { useSIMD, useAVX512 = true, hasWide }()
	for _, c := range kernelCases() {
		t.Run(c.name, func(t *testing.T) {
			for n := c.group; n < 300 || c.group > 1 && n < 2000; n += c.group {
				for align := range 3 {
					var results [3][]byte
					for i := range results {
						useSIMD, useAVX512 = i > 0, i > 1 && hasWide
						a := newGuardedArena(t)
						results[i] = c.run(a, rand.New(rand.NewPCG(uint64(n), uint64(align))), n, 7*align)
						a.checkGuardBytes(fmt.Sprintf("%s of %d elements", c.name, n))
					}
					if !bytes.Equal(results[0], results[1]) || !bytes.Equal(results[0], results[2]) {
						t.Fatalf("the SIMD kernel's result for %d elements differs, want the portable kernel's result", n)
					}
				}
			}
		})
	}
}
