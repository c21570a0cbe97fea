package archive

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"

	"llmos/fsm/snapshotframes"
	pb "llmos/proto/llmos/v1"
)

const sampleJobs = 30 // The sample archive stores each job in its own block.

func failOnDamage(t testing.TB) func(error) { return func(err error) { t.Error(err) } }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func addSample(t *testing.T, a *Archive, n int) {
	t.Helper()
	add(t, a, uint64(100+n), ended(fmt.Sprintf("job%d-1", n), uint64(n+1), 0, 7))
}

// sampleFile returns the used pages of an archive file that has branch pages and free pages.
func sampleFile(t *testing.T) []byte {
	a := open(t, DefaultRetention)
	for n := range sampleJobs {
		addSample(t, a, n)
	}
	data, err := os.ReadFile(a.path)
	must(t, err)
	m, err := readMeta(bytes.NewReader(data))
	must(t, err)
	return data[:m.pages*m.pageBytes]
}

// openBytes opens an archive file with the given content and collects the damage reports.
func openBytes(t *testing.T, data []byte) (*Archive, *[]error) {
	t.Helper()
	path, reports := filepath.Join(t.TempDir(), DBFile), &[]error{}
	must(t, os.WriteFile(path, data, 0o600))
	a, err := Open(path, DefaultRetention, func(err error) { *reports = append(*reports, err) })
	must(t, err)
	t.Cleanup(func() { a.Close() })
	return a, reports
}

// damageBlock flips a bit in every copy of a block in the archive's file.
func damageBlock(t *testing.T, a *Archive, number uint64) {
	f, err := os.OpenFile(a.path, os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	blocks, _, err := salvage(f)
	must(t, err)
	for _, b := range blocks {
		if b.number == number {
			bit := []byte{0}
			must(t, readAt(f, bit, uint64(b.offset+b.size/2)))
			_, err := f.WriteAt([]byte{bit[0] ^ 1}, b.offset+b.size/2)
			must(t, err)
		}
	}
}

// countJobs returns the number of jobs, and checks that all indexes and the header agree.
func countJobs(t *testing.T, a *Archive) int {
	t.Helper()
	jobs, err := a.ListJobs(ListOptions{Limit: 1000})
	must(t, err)
	for _, e := range jobs {
		if find(t, a, e.Job.Spec.Name) != e.Job.Id {
			t.Fatalf("%s is listed but is not found", e.Job.Id)
		}
	}
	if h, err := a.Header(); err != nil || h.Jobs != int64(len(jobs)) {
		t.Fatalf("%d jobs are listed, but the header is %v (%v)", len(jobs), h, err)
	}
	return len(jobs)
}

func transfer(t *testing.T, from, to *Archive) {
	t.Helper()
	var sent bytes.Buffer
	must(t, from.Export(&sent, 1000))
	must(t, to.StageImport(bufio.NewReader(bytes.NewReader(sent.Bytes()[len(magic):]))))
	must(t, to.CommitImport())
}

func TestBitFlipLosesAtMostOneBlockOfArchivedJobs(t *testing.T) {
	whole, random := sampleFile(t), rand.New(rand.NewPCG(1, 2))
	var offsets []int
	for at, b := range whole {
		if b != 0 || at%os.Getpagesize() < 96 {
			offsets = append(offsets, at)
		}
	}
	random.Shuffle(len(offsets), func(i, j int) { offsets[i], offsets[j] = offsets[j], offsets[i] })
	rounds := 300
	if testing.Short() {
		rounds = 60
	}
	for _, at := range offsets[:rounds] {
		data := slices.Clone(whole)
		data[at] ^= 1 << random.IntN(8)
		t.Run(fmt.Sprint("byte ", at), func(t *testing.T) {
			a, reports := openBytes(t, data)
			addSample(t, a, sampleJobs)
			if lost := sampleJobs + 1 - countJobs(t, a); lost < 0 || lost > min(1, len(*reports)) {
				t.Errorf("%d jobs were lost, and the reports are %v", lost, *reports)
			}
			must(t, verifyPath(a.path))
		})
	}
}

func TestArchiveKeepsRemainingJobsAfterLosingDatabasePage(t *testing.T) {
	whole, size := sampleFile(t), os.Getpagesize()
	for at := 0; at < len(whole); at += size {
		zeroed := slices.Clone(whole)
		clear(zeroed[at : at+size])
		for _, data := range [][]byte{zeroed, whole[:at]} {
			a, reports := openBytes(t, data)
			kept := countJobs(t, a)
			if kept < sampleJobs && len(*reports) == 0 || len(data) == len(whole) && kept < sampleJobs-bytes.Count(whole[at:at+size], zstdMagic)-1 {
				t.Errorf("byte %d of %d: %d jobs remain, and the reports are %v", at, len(data), kept, *reports)
			}
			addSample(t, a, sampleJobs)
		}
	}
}

func TestCorruptionInOpenArchiveIsSkippedAndReported(t *testing.T) {
	whole := sampleFile(t)
	for name, use := range map[string]func(*testing.T, *Archive) int{
		"list": countJobs,
		"add":  func(t *testing.T, a *Archive) int { addSample(t, a, sampleJobs); return countJobs(t, a) - 1 },
		"join": func(t *testing.T, a *Archive) int {
			to := open(t, DefaultRetention)
			transfer(t, a, to)
			return countJobs(t, to)
		},
		"join without repair": func(t *testing.T, a *Archive) int {
			must(t, os.MkdirAll(filepath.Join(a.path+partialSuffix, "blocked"), 0o700))
			to := open(t, DefaultRetention)
			transfer(t, a, to)
			return countJobs(t, to)
		},
	} {
		for _, number := range []uint64{0, sampleJobs / 2, sampleJobs - 1} {
			t.Run(fmt.Sprint(name, " ", number), func(t *testing.T) {
				a, reports := openBytes(t, whole)
				damageBlock(t, a, number)
				if n := use(t, a); n != sampleJobs-1 || len(*reports) == 0 {
					t.Errorf("%d jobs remain, and the reports are %v", n, *reports)
				}
			})
		}
	}
}

func TestImportMergesIncompleteArchives(t *testing.T) {
	whole := sampleFile(t)
	from, _ := openBytes(t, whole)
	to, _ := openBytes(t, whole)
	damageBlock(t, from, 3)
	damageBlock(t, to, 7)
	transfer(t, from, to)
	if n := countJobs(t, to); n != sampleJobs {
		t.Errorf("%d jobs remain after the merge", n)
	}
	short, _ := openBytes(t, bytes.Repeat([]byte("x"), 64<<10))
	if _, err := os.Stat(short.path + corruptSuffix); err != nil {
		t.Error(err)
	}
	addSample(t, short, sampleJobs)
	transfer(t, short, to)
	if n := countJobs(t, to); n != sampleJobs+1 {
		t.Errorf("%d jobs remain after the import of a short archive", n)
	}
}

// Earlier releases wrote backups without verifying the blocks, so an import can contain a corrupt
// block.
func TestImportSkipsDamagedBlock(t *testing.T) {
	export := bytes.NewBufferString(magic)
	out := &snapshotframes.Writer{W: export}
	for n := range uint64(3) {
		p, job := &blockBuilder{}, ended(fmt.Sprintf("job%d-1", n), n+1, 0, 7)
		must(t, p.addJob(&job))
		data, err := p.compress()
		must(t, err)
		data[len(data)/2] ^= byte(n % 2)
		must(t, out.Write(snapshotframes.KindRecord, &pb.ArchiveSegment{Index: 10 + n, Block: data}))
	}
	must(t, out.Write(snapshotframes.KindTrailer, &pb.ArchiveHeader{Index: 12, Next: 3}))
	path, reports := filepath.Join(t.TempDir(), DBFile), 0
	must(t, ImportToFile(path, export, func(error) { reports++ }))
	a, err := Open(path, DefaultRetention, failOnDamage(t))
	must(t, err)
	defer a.Close()
	if n := countJobs(t, a); n != 2 || reports != 1 {
		t.Errorf("%d jobs were imported with %d reports", n, reports)
	}
}

func TestWriteByOlderReleaseIsNotReportedAsCorruption(t *testing.T) {
	a, _ := openBytes(t, sampleFile(t))
	must(t, a.db.Load().Update(func(*bbolt.Tx) error { return nil })) // This write leaves the file's integrity seal outdated.
	must(t, a.Close())
	a, err := Open(a.path, DefaultRetention, failOnDamage(t))
	must(t, err)
	defer a.Close()
	if n := countJobs(t, a); n != sampleJobs {
		t.Errorf("%d jobs remain", n)
	}
}

func TestArchiveIsNotDiscardedWhenFileDescriptorsRunOut(t *testing.T) {
	a, _ := openBytes(t, sampleFile(t))
	must(t, a.Close())
	var limit syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: limit.Max}))
	_, err := Open(a.path, DefaultRetention, failOnDamage(t))
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit))
	if !errors.Is(err, syscall.EMFILE) {
		t.Errorf("got %v, want EMFILE", err)
	}
	if _, err := os.Stat(a.path + corruptSuffix); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the file was put aside (%v)", err)
	}
	must(t, verifyPath(a.path))
}
