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

func mustSucceed(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func addSampleJob(t *testing.T, a *Archive, n int) {
	t.Helper()
	addJobs(t, a, uint64(100+n), newFailedJob(fmt.Sprintf("job%d-1", n), uint64(n+1), 0, 7))
}

// sampleArchiveBytes returns the used pages of an archive file that has branch pages and free
// pages.
func sampleArchiveBytes(t *testing.T) []byte {
	a := openTestArchive(t, DefaultRetention)
	for n := range sampleJobs {
		addSampleJob(t, a, n)
	}
	data, err := os.ReadFile(a.path)
	mustSucceed(t, err)
	m, err := readMeta(bytes.NewReader(data))
	mustSucceed(t, err)
	return data[:m.pages*m.pageBytes]
}

// openArchiveFromBytes opens an archive file with the given content and collects the damage
// reports.
func openArchiveFromBytes(t *testing.T, data []byte) (*Archive, *[]error) {
	t.Helper()
	path, reports := filepath.Join(t.TempDir(), DBFile), &[]error{}
	mustSucceed(t, os.WriteFile(path, data, 0o600))
	a, err := Open(path, DefaultRetention, func(err error) { *reports = append(*reports, err) })
	mustSucceed(t, err)
	t.Cleanup(func() { a.Close() })
	return a, reports
}

// damageBlock flips a bit in every copy of a block in the archive's file.
func damageBlock(t *testing.T, a *Archive, number uint64) {
	f, err := os.OpenFile(a.path, os.O_RDWR, 0)
	mustSucceed(t, err)
	defer f.Close()
	blocks, _, err := salvage(f)
	mustSucceed(t, err)
	for _, b := range blocks {
		if b.number == number {
			bit := []byte{0}
			mustSucceed(t, readAt(f, bit, uint64(b.offset+b.size/2)))
			_, err := f.WriteAt([]byte{bit[0] ^ 1}, b.offset+b.size/2)
			mustSucceed(t, err)
		}
	}
}

// countJobs returns the number of jobs, and checks that all indexes and the header agree.
func countJobs(t *testing.T, a *Archive) int {
	t.Helper()
	jobs, err := a.ListJobs(ListOptions{Limit: 1000})
	mustSucceed(t, err)
	for _, e := range jobs {
		if findJobID(t, a, e.Job.Spec.Name) != e.Job.Id {
			t.Fatalf("FindJob() does not find job %s, want every job from ListJobs() to be found", e.Job.Id)
		}
	}
	if h, err := a.Header(); err != nil || h.Jobs != int64(len(jobs)) {
		t.Fatalf("ListJobs() returned %d jobs and Header() = %v, %v, want the same job count", len(jobs), h, err)
	}
	return len(jobs)
}

func exportAndImport(t *testing.T, from, to *Archive) {
	t.Helper()
	var sent bytes.Buffer
	mustSucceed(t, from.Export(&sent, 1000))
	mustSucceed(t, to.StageImport(bufio.NewReader(bytes.NewReader(sent.Bytes()[len(magic):]))))
	mustSucceed(t, to.CommitImport())
}

func TestBitFlipLosesAtMostOneBlockOfArchivedJobs(t *testing.T) {
	whole, random := sampleArchiveBytes(t), rand.New(rand.NewPCG(1, 2))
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
			a, reports := openArchiveFromBytes(t, data)
			addSampleJob(t, a, sampleJobs)
			if lost := sampleJobs + 1 - countJobs(t, a); lost < 0 || lost > min(1, len(*reports)) {
				t.Errorf("a bit flip lost %d jobs with damage reports %v, want at most 1 job lost and the loss reported", lost, *reports)
			}
			mustSucceed(t, verifyPath(a.path))
		})
	}
}

func TestArchiveKeepsRemainingJobsAfterLosingDatabasePage(t *testing.T) {
	whole, size := sampleArchiveBytes(t), os.Getpagesize()
	for at := 0; at < len(whole); at += size {
		zeroed := slices.Clone(whole)
		clear(zeroed[at : at+size])
		for _, data := range [][]byte{zeroed, whole[:at]} {
			a, reports := openArchiveFromBytes(t, data)
			kept := countJobs(t, a)
			if kept < sampleJobs && len(*reports) == 0 || len(data) == len(whole) && kept < sampleJobs-bytes.Count(whole[at:at+size], zstdMagic)-1 {
				t.Errorf("page at byte %d of %d lost: %d jobs remain with damage reports %v, want only that page's jobs lost and the loss reported", at, len(data), kept, *reports)
			}
			addSampleJob(t, a, sampleJobs)
		}
	}
}

func TestCorruptionInOpenArchiveIsSkippedAndReported(t *testing.T) {
	whole := sampleArchiveBytes(t)
	for name, use := range map[string]func(*testing.T, *Archive) int{
		"list": countJobs,
		"add":  func(t *testing.T, a *Archive) int { addSampleJob(t, a, sampleJobs); return countJobs(t, a) - 1 },
		"join": func(t *testing.T, a *Archive) int {
			to := openTestArchive(t, DefaultRetention)
			exportAndImport(t, a, to)
			return countJobs(t, to)
		},
		"join without repair": func(t *testing.T, a *Archive) int {
			mustSucceed(t, os.MkdirAll(filepath.Join(a.path+partialSuffix, "blocked"), 0o700))
			to := openTestArchive(t, DefaultRetention)
			exportAndImport(t, a, to)
			return countJobs(t, to)
		},
	} {
		for _, number := range []uint64{0, sampleJobs / 2, sampleJobs - 1} {
			t.Run(fmt.Sprint(name, " ", number), func(t *testing.T) {
				a, reports := openArchiveFromBytes(t, whole)
				damageBlock(t, a, number)
				if n := use(t, a); n != sampleJobs-1 || len(*reports) == 0 {
					t.Errorf("%d jobs remain with damage reports %v, want %d jobs and a report", n, *reports, sampleJobs-1)
				}
			})
		}
	}
}

func TestImportMergesIncompleteArchives(t *testing.T) {
	whole := sampleArchiveBytes(t)
	from, _ := openArchiveFromBytes(t, whole)
	to, _ := openArchiveFromBytes(t, whole)
	damageBlock(t, from, 3)
	damageBlock(t, to, 7)
	exportAndImport(t, from, to)
	if n := countJobs(t, to); n != sampleJobs {
		t.Errorf("the archive has %d jobs after merging two damaged archives, want %d", n, sampleJobs)
	}
	short, _ := openArchiveFromBytes(t, bytes.Repeat([]byte("x"), 64<<10))
	if _, err := os.Stat(short.path + corruptSuffix); err != nil {
		t.Error(err)
	}
	addSampleJob(t, short, sampleJobs)
	exportAndImport(t, short, to)
	if n := countJobs(t, to); n != sampleJobs+1 {
		t.Errorf("the archive has %d jobs after importing an incomplete archive, want %d", n, sampleJobs+1)
	}
}

// Earlier releases wrote backups without verifying the blocks, so an import can contain a corrupt
// block.
func TestImportSkipsDamagedBlock(t *testing.T) {
	export := bytes.NewBufferString(magic)
	out := &snapshotframes.Writer{W: export}
	for n := range uint64(3) {
		p, job := &blockBuilder{}, newFailedJob(fmt.Sprintf("job%d-1", n), n+1, 0, 7)
		mustSucceed(t, p.addJob(&job))
		data, err := p.compress()
		mustSucceed(t, err)
		data[len(data)/2] ^= byte(n % 2)
		mustSucceed(t, out.Write(snapshotframes.KindRecord, &pb.ArchiveSegment{Index: 10 + n, Block: data}))
	}
	mustSucceed(t, out.Write(snapshotframes.KindTrailer, &pb.ArchiveHeader{Index: 12, Next: 3}))
	path, reports := filepath.Join(t.TempDir(), DBFile), 0
	mustSucceed(t, ImportToFile(path, export, func(error) { reports++ }))
	a, err := Open(path, DefaultRetention, failOnDamage(t))
	mustSucceed(t, err)
	defer a.Close()
	if n := countJobs(t, a); n != 2 || reports != 1 {
		t.Errorf("ImportToFile() imported %d jobs with %d damage reports, want 2 jobs and 1 report", n, reports)
	}
}

func TestWriteByOlderReleaseIsNotReportedAsCorruption(t *testing.T) {
	a, _ := openArchiveFromBytes(t, sampleArchiveBytes(t))
	mustSucceed(t, a.db.Load().Update(func(*bbolt.Tx) error { return nil })) // This write leaves the file's integrity seal outdated.
	mustSucceed(t, a.Close())
	a, err := Open(a.path, DefaultRetention, failOnDamage(t))
	mustSucceed(t, err)
	defer a.Close()
	if n := countJobs(t, a); n != sampleJobs {
		t.Errorf("the archive has %d jobs after a write by an older release, want %d", n, sampleJobs)
	}
}

func TestArchiveIsNotDiscardedWhenFileDescriptorsRunOut(t *testing.T) {
	a, _ := openArchiveFromBytes(t, sampleArchiveBytes(t))
	mustSucceed(t, a.Close())
	var limit syscall.Rlimit
	mustSucceed(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	mustSucceed(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: limit.Max}))
	_, err := Open(a.path, DefaultRetention, failOnDamage(t))
	mustSucceed(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit))
	if !errors.Is(err, syscall.EMFILE) {
		t.Errorf("Open() without free file descriptors returned %v, want EMFILE", err)
	}
	if _, err := os.Stat(a.path + corruptSuffix); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat() of the renamed corrupt archive returned %v, want ErrNotExist because the archive is intact", err)
	}
	mustSucceed(t, verifyPath(a.path))
}
