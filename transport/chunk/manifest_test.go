package chunk

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"llmos/transport/codec"
)

func TestManifestEncodingMatchesEveryFormatVersion(t *testing.T) {
	one, two := sha256.Sum256([]byte("one")), sha256.Sum256([]byte("two"))
	m := &Manifest{Entries: []Entry{{Path: "s", Dir: true, Mode: 0o755}, {Path: "s/a \"b\"", Mode: 0o644, Size: 96,
		spans: []codec.Span{{Size: 32}, {Offset: 32, Size: 64, DType: codec.BF16}}}, {Path: "s/empty", Mode: 0o600}}}
	if err := m.finalize([]Sum{one, two}); err != nil {
		t.Fatal(err)
	}
	want := "llmos-content 3 2\nd 755 \"s\"\nf 644 0:32,1:64 \"s/a \\\"b\\\"\"\nf 600 - \"s/empty\"\n" + string(one[:]) + string(two[:])
	if got := string(m.Encode()); got != want {
		t.Errorf("Manifest.Encode() = %q, want %q", got, want)
	}
	if k := m.Chunk(1); k != (Chunk{File: 1, Offset: 32, Size: 64, DType: codec.BF16, Sum: two}) {
		t.Errorf("Chunk(1) = %+v, want 64 BF16 bytes at offset 32 of file 1", k)
	}
	old := []byte(fmt.Sprintf("llmos-checkpoint 1\nd 755 \"s\"\nf 644 %d %x \"s/a\"\n", MaxSize+1, one))
	if m, err := DecodeManifest(sha256.Sum256(old), old); err != nil || m.TotalSize() != MaxSize+1 || m.NumChunks() != 2 || m.Chunk(1).Sum != (Sum{}) {
		t.Errorf("DecodeManifest() of format version 1 = %+v, %v, want 2 chunks without chunk hashes", m, err)
	}
	if _, err := DecodeManifest(Digest{1}, old); !errors.Is(err, ErrCorrupt) {
		t.Errorf("DecodeManifest() with a wrong digest returned %v, want ErrCorrupt", err)
	}
}

// TestChunksCoverEveryFileWithoutGaps also checks that no chunk exceeds the maximum size or spans
// two data types, and that each byte offset maps to its chunk.
func TestChunksCoverEveryFileWithoutGaps(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &Manifest{Entries: []Entry{{Path: "s", Dir: true}}}
		for i := range rapid.IntRange(0, 5).Draw(t, "files") {
			e := Entry{Path: fmt.Sprintf("s/%d", i)}
			for range rapid.IntRange(0, 4).Draw(t, "spans") {
				s := codec.Span{Offset: e.Size, Size: rapid.Int64Range(1, 3*MaxSize).Draw(t, "size"), DType: codec.DType(rapid.IntRange(0, 3).Draw(t, "type"))}
				e.spans, e.Size = append(e.spans, s), e.Size+s.Size
			}
			m.Entries = append(m.Entries, e)
		}
		m.buildChunkIndex()
		next := 0
		for f, e := range m.Entries {
			r := m.FileChunks(f)
			if r.From != next {
				t.Fatalf("FileChunks(%d) starts at chunk %d, want %d", f, r.From, next)
			}
			at := int64(0)
			for ; next < r.To; next++ {
				k := m.Chunk(next)
				if k.File != f || k.Offset != at || k.Size < 1 || k.Size > MaxSize {
					t.Fatalf("Chunk(%d) = %+v, want offset %d of the same file and a size from 1 to MaxSize", next, k, at)
				}
				for _, byte := range []int64{at, at + int64(k.Size) - 1} {
					if m.ChunkAt(f, byte) != next {
						t.Fatalf("ChunkAt() for byte %d of file %d = %d, want %d", byte, f, m.ChunkAt(f, byte), next)
					}
				}
				for _, s := range e.spans {
					if at >= s.Offset && at < s.Offset+s.Size && (k.DType != s.DType || at+int64(k.Size) > s.Offset+s.Size) {
						t.Fatalf("Chunk(%d) = %+v, want it within span %+v and of the same data type", next, k, s)
					}
				}
				at += int64(k.Size)
			}
			if at != e.Size {
				t.Fatalf("the chunks of file %d cover %d bytes, want %d", f, at, e.Size)
			}
		}
	})
}

func TestMissingChunkRangesFromBitmapMatchLinearScan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 300).Draw(t, "n")
		b := newBitmap(n)
		if rapid.Bool().Draw(t, "full") {
			b = fullBitmap(n)
		}
		for _, i := range rapid.SliceOf(rapid.IntRange(0, n-1)).Draw(t, "flipped") {
			if b.has(i) {
				b.clear(i)
			} else {
				b.set(i)
			}
		}
		left := newBitmap(n)
		for _, r := range b.unsetRanges(n) {
			if r.From >= r.To || r.From > 0 && !b.has(r.From-1) || r.To > n || r.To < n && !b.has(r.To) {
				t.Fatalf("unsetRanges() returned %+v, want a maximal non-empty range", r)
			}
			for i := r.From; i < r.To; i++ {
				left.set(i)
			}
		}
		for i := range n {
			if left.has(i) == b.has(i) {
				t.Fatalf("chunk %d: set in the bitmap = %v and in unsetRanges() = %v, want exactly one", i, b.has(i), left.has(i))
			}
		}
		if again := decodeBitmap(b.encode(), n); again.count() != b.count() || b.count()+left.count() != n {
			t.Fatalf("decodeBitmap() has %d bits set, want %d; %d unset bits must make up the rest", again.count(), b.count(), left.count())
		}
	})
}

// FuzzDecode decodes arbitrary input as a manifest. An accepted manifest must be safe to extract
// and must encode to the same bytes.
func FuzzDecode(f *testing.F) {
	sum := strings.Repeat("0a", 32)
	for _, text := range []string{"", "d 755 \"s\"\n", "d 755 \"s\"\nf 644 5 " + sum + " \"s/a\"\n", "f 600 0 " + sum + " \"s.pt\"\n",
		"d 755 \"s\"\nf 644 5 " + sum + " \"s/../../etc/passwd\"\n", "f 644 5 " + sum + " \"/etc/passwd\"\n", "d 1755 \"s\"\n", "f 644 -1 " + sum + " \"s\"\n",
		"d 755 \"s\"\nf 644 1 " + sum + " \"t/a\"\n", "d 755 \"s\"\nd 755 \"s\"\n", "f 644 1 " + sum + " \"s\"\nf 644 1 " + sum + " \"s/a\"\n"} {
		f.Add([]byte(manifestHeaderV1 + text))
	}
	sums := strings.Repeat("x", 64)
	for _, text := range []string{"0\nf 644 - \"s\"\n", "2\nf 644 0:5,1:8 \"s\"\n" + sums, "2\nf 644 0:5 \"s\"\n" + sums, "1\nf 644 0:1099511627776 \"s\"\n" + sums[:32],
		"4294967295\nf 644 0:5 \"s\"\n", "1\nf 644 0:0 \"s\"\n" + sums[:32], "2\nf 644 0:1048577 \"s\"\n" + sums} {
		f.Add([]byte(manifestHeaderV3 + text))
		f.Add([]byte(manifestHeaderV2 + text))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := parseManifest(data)
		if err != nil {
			return
		}
		if !bytes.Equal(m.Encode(), data) {
			t.Fatalf("parseManifest(%q).Encode() = %q, want the original bytes", data, m.Encode())
		}
		if m.TotalSize() < 0 || m.TotalSize() > maxContentBytes || m.NumFiles() > len(m.Entries) || strings.ContainsRune(m.Name(), '/') {
			t.Fatalf("parseManifest(%q) accepted %d bytes in %d files, want valid sizes, counts and name", data, m.TotalSize(), m.NumFiles())
		}
		if n := m.NumChunks(); n > 0 {
			if k := m.Chunk(n - 1); k.Offset+int64(k.Size) != m.Entries[k.File].Size {
				t.Fatalf("parseManifest(%q) has the last chunk %+v, want it to end at the end of its file", data, k)
			}
		}
		for _, e := range m.Entries {
			if !filepath.IsLocal(e.Path) || e.Path != m.Name() && !strings.HasPrefix(e.Path, m.Name()+"/") {
				t.Fatalf("parseManifest() accepted the path %q, want only paths inside the content's directory", e.Path)
			}
		}
	})
}
