package chunk

import (
	"context"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/proto/util/atomicfile"
	"llmos/transport/codec"
)

const benchBytes = 256 << 20

// cpuSeconds returns the total CPU time that this process and its children have used.
func cpuSeconds() (s float64) {
	for _, who := range []int{unix.RUSAGE_SELF, unix.RUSAGE_CHILDREN} {
		var r unix.Rusage
		_ = unix.Getrusage(who, &r)
		s += float64(r.Utime.Nano()+r.Stime.Nano()) / 1e9
	}
	return s
}

// BenchmarkStore measures the store's operations on one large file in the temporary directory. For
// comparison, it also measures cp followed by a sync, and hashing alone.
func BenchmarkStore(b *testing.B) {
	ctx := context.Background()
	dir := b.TempDir()
	file := filepath.Join(dir, "model")
	if err := os.WriteFile(file, randomBytes(1, benchBytes), 0o644); err != nil {
		b.Fatal(err)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		b.Fatal(err)
	}
	defer root.Close()
	sourceStore, destStore := newStore(b, filepath.Join(dir, "near")), newStore(b, filepath.Join(dir, "far"))
	add := func() *Manifest {
		m, err := addPath(ctx, sourceStore, root, "model")
		if err != nil {
			b.Fatal(err)
		}
		sourceStore.Unpin(m.Digest())
		return m
	}
	m := add()
	c, err := sourceStore.Open(m.Digest())
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	chunks := make([][]byte, m.NumChunks())
	for i := range chunks {
		if chunks[i], err = c.ReadChunk(i, nil); err != nil {
			b.Fatal(err)
		}
	}
	run := func(name string, fn func()) {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(benchBytes)
			before := cpuSeconds()
			for range b.N {
				fn()
			}
			b.ReportMetric(float64(benchBytes)*float64(b.N)/1e9/(cpuSeconds()-before), "GB/cpu-s")
		})
	}
	run("cp", func() {
		if err := exec.Command("sh", "-c", "cp --reflink=auto "+file+" "+file+".copy && sync "+file+".copy").Run(); err != nil {
			b.Fatal(err)
		}
		_ = os.Remove(file + ".copy")
	})
	run("sum", func() {
		for _, raw := range chunks {
			manifestV3.hashChunk(raw)
		}
	})
	run("add", func() { add() })
	run("read", func() {
		buf := make([]byte, MaxSize)
		for i := range chunks {
			if _, err := c.ReadChunk(i, buf); err != nil {
				b.Fatal(err)
			}
		}
	})
	run("write", func() {
		to, err := destStore.OpenForWrite(ctx, m)
		if err != nil {
			b.Fatal(err)
		}
		for i, raw := range chunks {
			if err := to.WriteChunk(i, raw); err != nil {
				b.Fatal(err)
			}
		}
		_ = to.Close()
		destStore.RemoveIfUnpinned(m.Digest())
	})
	run("stage", func() {
		if _, err := stageFiles(ctx, sourceStore, m.Digest(), filepath.Join(dir, "staged"),
			StageOptions{UID: 65534, Access: ReadOnly}); err != nil {
			b.Fatal(err)
		}
	})
}

// BenchmarkBeginBesideTiB measures starting a 1 GiB download in a store that holds 1 TiB of other
// content, whose chunk hashes are searched for duplicates.
func BenchmarkBeginBesideTiB(b *testing.B) {
	s := newStore(b, b.TempDir())
	made := func(size int64, seed uint64) *Manifest {
		m := &Manifest{Entries: []Entry{{Path: "model", Mode: 0o644, Size: size, spans: []codec.Span{{Size: size}}}}}
		sums := make([]Sum, chunkCountForSize(size))
		r := rand.NewChaCha8([32]byte{byte(seed)})
		for i := range sums {
			_, _ = r.Read(sums[i][:])
		}
		if err := m.finalize(sums); err != nil {
			b.Fatal(err)
		}
		return m
	}
	large := made(1<<40, 1)
	dir := s.contentDir(large.Digest(), true)
	if err := os.Mkdir(dir, 0o700); err != nil {
		b.Fatal(err)
	}
	if err := createContentFiles(dir, large, func(f *os.File, file int) error { return f.Truncate(large.Entries[file].Size) }); err != nil {
		b.Fatal(err)
	}
	if err := atomicfile.Write(filepath.Join(dir, manifestFile), large.Encode(), 0o600); err != nil {
		b.Fatal(err)
	}
	s = newStore(b, s.dir)
	small := made(1<<30, 2)
	before := cpuSeconds()
	for b.Loop() {
		c, err := s.OpenForWrite(context.Background(), small)
		if err != nil {
			b.Fatal(err)
		}
		_ = c.Close()
		s.RemoveIfUnpinned(small.Digest())
	}
	b.ReportMetric((cpuSeconds()-before)/float64(b.N), "cpu-s/op")
}
