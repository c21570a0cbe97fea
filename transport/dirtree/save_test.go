package dirtree

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/test/harness/dirgen"
	"llmos/test/harness/wait"
	"llmos/transport/chunk"
)

// numberedFiles returns small files in three directories.
func numberedFiles(count int) map[string]string {
	files := map[string]string{}
	for i := range count {
		files[fmt.Sprintf("d%d/f%d", i%3, i)] = fmt.Sprint(i)
	}
	return files
}

// TestGeneratedDirectoriesRoundTrip also updates the copy after each round of edits.
func TestGeneratedDirectoriesRoundTrip(t *testing.T) {
	for _, config := range []dirgen.Config{{Seed: 1, Count: 20}, {Seed: 2, First: 8, Count: 8}, {Seed: 3, Count: 5}} {
		if testing.Short() && config.Count > 8 {
			continue
		}
		source, updated := tempDir(t)+"/out", tempDir(t)+"/out"
		s := openStore(t, t.TempDir())
		mustSucceed(t, dirgen.Create(source, config))
		for round := 1; round <= 3; round++ {
			c := save(t, s, list(t, source), SaveOptions{IsLive: round == 2})
			if got, want := hash(t, list(t, source)).Manifest().Digest(), c.Manifest().Digest(); got != want {
				t.Errorf("Hash() has the digest %s in round %d of %+v, want %s as from Save()", got, round, config, want)
			}
			tree := read(t, c)
			checkCopy(t, extract(t, tree), source)
			isCurrent := func(e *Entry, data *Reader) bool {
				old, err := os.ReadFile(filepath.Join(updated, e.Path))
				isSame, _ := HaveSameData(strings.NewReader(string(old)), data.Open(e))
				return err == nil && isSame
			}
			mustSucceed(t, tree.Extract(t.Context(), updated, ExtractOptions{Update: true, Delete: true, IsCurrent: isCurrent}))
			checkCopy(t, updated, source)
			mustSucceed(t, dirgen.Edit(source, config, round))
		}
	}
}

func TestCopyKeepsWhatProgramsRelyOn(t *testing.T) {
	dir := createTree(t, map[string]string{strings.Repeat("d/", 100) + "file": "deep", "closed/file": "x"})
	runScript(t, dir, `mkdir -p a/empty; echo text >a/file; ln a/file hard; ln -s /no/such/target dangling; : >zero; ln zero zero2
head -c 3000000 /dev/urandom >large; truncate -s 5M sparse; echo x >"$(printf 'line\nbreak\377')"; echo y >$(printf %0200d 1)
chmod 751 a/file; chmod 700 a/empty; chmod 500 closed; touch -d '2020-02-02 02:02:02' a/file a; touch -d @0 large closed/file`)
	const describe = `find . -mindepth 1 \( -type l -printf '%p %l\n' -o -printf '%p %y %m %n %T@\n' \) | LC_ALL=C sort`
	for _, few := range []int{FewFiles, 1} {
		dest := extract(t, read(t, save(t, openStore(t, t.TempDir()), list(t, dir), SaveOptions{FewFiles: few})))
		checkCopy(t, dest, dir)
		if got, want := runScript(t, dest, describe), runScript(t, dir, describe); got != want {
			t.Errorf("with FewFiles %d, the directories of the copy have other times", few)
		}
	}
}

func TestFilesNamedLikeInternalFilesAreRestoredUnchanged(t *testing.T) {
	for _, files := range []map[string]string{
		{".llmos-files-1/000001.tar": "no archive"},
		{packPrefix + "000000": "no pack", packPrefix + "000001": "second", "other": "third"},
		{reservedDir: "a file", "other": "second"},
		{".llmos-layout.json": `{"deleted":["other"]}`, "other": "second"},
	} {
		dir := createTree(t, files)
		for _, few := range []int{FewFiles, 1} {
			tree, err := ReadWrittenFiles(save(t, openStore(t, t.TempDir()), list(t, dir), SaveOptions{FewFiles: few}))
			mustSucceed(t, err)
			checkFiles(t, extract(t, tree), files)
		}
	}
}

func TestMeasureAndReadNeedNoFileData(t *testing.T) {
	files := numberedFiles(2000)
	files["link"] = "-> d0"
	c := &countingContent{Content: hash(t, list(t, createTree(t, files)))}
	if count, bytes := Measure(c.Manifest()); count != 2001 || bytes != 6890 {
		t.Errorf("Measure() = %d, %d, want 2001 files with 6890 bytes", count, bytes)
	}
	index := IndexChunks(c.Manifest())
	if tree := read(t, c); len(tree.Entries) != 2005 || c.reads.Load() != int64(index.To-index.From) {
		t.Errorf("Read() returned %d entries from %d chunks, want 2005 from the chunks %v", len(tree.Entries), c.reads.Load(), index)
	}
}

func TestSmallChangeAffectsFewChunks(t *testing.T) {
	if testing.Short() {
		t.Skip("creates 20,000 files")
	}
	files := map[string]string{}
	for i := range 20_000 {
		files[fmt.Sprintf("d%d/f%d", i/100, i)] = strings.Repeat(fmt.Sprintf("%09d\n", i), 30)
	}
	dir := createTree(t, files)
	seen := map[chunk.Sum]bool{}
	countNewChunks := func() (data, index int) {
		m := hash(t, list(t, dir)).Manifest()
		indexChunks := IndexChunks(m)
		for i := range m.NumChunks() {
			switch {
			case seen[m.Chunk(i).Sum]:
			case i >= indexChunks.From && i < indexChunks.To:
				index++
			default:
				data++
			}
			seen[m.Chunk(i).Sum] = true
		}
		return data, index
	}
	if data, index := countNewChunks(); data < 20 || data > 80 || index < 6 {
		t.Fatalf("the directory has %d chunks of data and %d of the index, want 20 to 80 and at least 6", data, index)
	}
	for _, change := range []string{"echo longer text >>d100/f10050", "echo new >d10/new", "rm d50/f5000", "mv d7/f700 d7/f700.old"} {
		runScript(t, dir, change)
		// The entry and its directory can be on different pages of the times.
		if data, index := countNewChunks(); data > 2 || index == 0 || index > 3 {
			t.Errorf("%q changed %d chunks of data and %d of the index, want at most 2 and 1 to 3", change, data, index)
		}
	}
}

func TestFileThatChangesAfterTheWalkIsNamedInError(t *testing.T) {
	for _, count := range []int{1, FewFiles} {
		for _, change := range []string{"echo longer >>d0/f0", "printf x >d0/f0; touch -d @5 d0/f0", "rm d0/f0"} {
			dir := createTree(t, numberedFiles(count))
			hashed, saved := list(t, dir), list(t, dir)
			runScript(t, dir, change)
			_, hashErr := hashed.Hash(t.Context(), nil)
			_, saveErr := saved.Save(t.Context(), openStore(t, t.TempDir()), SaveOptions{})
			for route, err := range map[string]error{"Hash": hashErr, "Save": saveErr} {
				if !errors.Is(err, chunk.ErrSourceChanged) || !strings.Contains(err.Error(), "out/d0/f0") {
					t.Errorf("%s() of %d files after %q returned %v, want ErrSourceChanged with the file name", route, count, change, err)
				}
			}
		}
	}
}

func TestHashFailsIfDirectoryIsReplacedDuringTheWalk(t *testing.T) {
	dir := createTree(t, map[string]string{"link": "-> data", "data/file": "text"})
	l, err := Walk(t.Context(), Local(dir), ".", "out", WalkOptions{
		ResolveLink: func(_, _, _ string) (string, error) { return "", nil },
		Skip: func(e *ListedEntry) bool {
			if e.Path == "link" && e.Mode.IsDir() { // the walk has not opened this directory yet
				runScript(t, dir, "mv data old; cp -r old data")
			}
			return false
		},
	})
	mustSucceed(t, err)
	if _, err := l.Hash(t.Context(), nil); !errors.Is(err, chunk.ErrSourceChanged) || !strings.Contains(err.Error(), "out/link") {
		t.Errorf("Hash() returned %v, want ErrSourceChanged with the directory's name", err)
	}
}

func TestUploadNamesFileThatChangesAfterHashing(t *testing.T) {
	dir := createTree(t, map[string]string{"a": "stays", "sub/log": "before"})
	files := hash(t, list(t, dir))
	runScript(t, dir, "printf after! >sub/log; touch -d @5 sub/log")
	file, _ := files.Manifest().FindFile("out/sub/log")
	_, err := files.ReadChunk(files.Manifest().ChunkAt(file, 0), nil)
	if !errors.Is(err, chunk.ErrSourceChanged) || !strings.Contains(err.Error(), "out/sub/log") {
		t.Errorf("ReadChunk() of a modified file returned %v, want ErrSourceChanged with the file name", err)
	}
}

func TestLiveSaveStoresGrowingFilesAndOmitsDeletedFiles(t *testing.T) {
	for _, count := range []int{3, FewFiles} {
		want := numberedFiles(count)
		dir := createTree(t, want)
		l := list(t, dir)
		runScript(t, dir, "echo more >>d1/f1; rm d0/f0")
		delete(want, "d0/f0")
		checkFiles(t, extract(t, read(t, save(t, openStore(t, t.TempDir()), l, SaveOptions{IsLive: true}))), want)
		if !l.HasChanged {
			t.Error("HasChanged = false after a deletion, want true")
		}
	}
}

func TestLiveSaveOfDeletedSingleFileFails(t *testing.T) {
	file := createTree(t, map[string]string{"log": "text"}) + "/log"
	l := list(t, file)
	mustSucceed(t, os.Remove(file))
	if _, err := l.Save(t.Context(), openStore(t, t.TempDir()), SaveOptions{IsLive: true}); !errors.Is(err, chunk.ErrSourceChanged) {
		t.Errorf("Save() returned %v, want ErrSourceChanged", err)
	}
}

func TestSaveRejectsFilesOfOtherUsers(t *testing.T) {
	for _, count := range []int{1, FewFiles} {
		l, err := Walk(t.Context(), Local(createTree(t, numberedFiles(count))), ".", "out",
			WalkOptions{Owner: &Owner{UID: os.Geteuid() + 1}})
		mustSucceed(t, err)
		_, err = l.Save(t.Context(), openStore(t, t.TempDir()), SaveOptions{})
		if !errors.Is(err, chunk.ErrUnsupportedSource) || !strings.Contains(err.Error(), "not owned by the task's user") {
			t.Errorf("Save() of %d files returned %v, want an error about the owner", count, err)
		}
	}
}

func TestSparseFileStaysSparseAndHolesAreNotSent(t *testing.T) {
	const size = 256 << 20
	dir := createTree(t, map[string]string{"full": string(make([]byte, 1000))})
	f, err := os.Create(dir + "/sparse")
	mustSucceed(t, err)
	_, midErr := f.WriteAt([]byte("mid"), size/2)
	_, endErr := f.WriteAt([]byte("end"), size-3)
	mustSucceed(t, errors.Join(midErr, endErr, f.Close()))
	near, far := openStore(t, t.TempDir()), openStore(t, t.TempDir())
	saved := save(t, near, list(t, dir), SaveOptions{})
	if sent := upload(t, far, hash(t, list(t, dir))); sent != 5 {
		t.Errorf("the upload sent %d chunks, want 3 with data and 2 of the index", sent)
	}
	copies := []string{extract(t, read(t, saved))}
	for _, s := range []*chunk.Store{near, far} {
		staged, err := Stage(t.Context(), s, saved.Manifest().Digest(), tempDir(t)+"/in", StageOptions{UID: -1})
		mustSucceed(t, err)
		copies = append(copies, staged)
	}
	for _, copied := range copies {
		runScript(t, dir, "cmp sparse "+copied+"/sparse; cmp full "+copied+"/full")
		if used := list(t, copied+"/sparse").Entries[0].Stat.DiskBytes; used > 4<<20 {
			t.Errorf("%s/sparse uses %d bytes on disk, want at most 4 MiB", copied, used)
		}
	}
}

func TestHashCacheNeverChangesTheDigest(t *testing.T) {
	for _, count := range []int{10, 2 * FewFiles} {
		files := map[string]string{"empty": "", "large": randomText(1, minCachedBytes)}
		maps.Copy(files, numberedFiles(count))
		dir := createTree(t, files)
		if !HasReliableChangeTimes(dir) {
			t.Skip("the file system does not support the cache")
		}
		s := openStore(t, t.TempDir())
		for _, change := range []string{
			"true",
			"touch -r d0/f0 empty; printf x >d0/f0; touch -r empty d0/f0", // keeps the size and the time
			"chmod 700 d1",
			"chmod 600 d0/f3",
			"mv d2 d3",
			"rm d1/f1",
		} {
			runScript(t, dir, change)
			want := save(t, s, list(t, dir), SaveOptions{}).Manifest().Digest()
			wait.For(t, "hashing without reads", func() bool {
				var bytesRead int64
				got, err := list(t, dir).Hash(t.Context(), func(n int64) { bytesRead += n })
				mustSucceed(t, err)
				if got.Manifest().Digest() != want {
					t.Fatalf("with %d files and after %q, the cache yields the digest %s, want %s", count, change, got.Manifest().Digest(),
						want)
				}
				return bytesRead == 0
			})
		}
	}
}

func TestRecentAndFutureChangesHaveNoStamp(t *testing.T) {
	now := time.Unix(1000, 0)
	origin := &source{}
	origin.reliableDevices.Store(uint64(0), true)
	for age, want := range map[time.Duration]bool{
		-time.Hour: false, time.Millisecond: false, time.Second / 2: true, time.Second: false, 3 * time.Second: true,
	} {
		e := &ListedEntry{Stat: Stat{ChangedNS: now.Add(-age).UnixNano()}, source: origin}
		if got := StampOf([]*ListedEntry{e}, now.Add(-hashSettleTime)) != (Stamp{}); got != want {
			t.Errorf("a change %v ago has a stamp: %t, want %t", age, got, want)
		}
	}
}
