package clienttransfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file collects the data of a pull in a hidden directory. That directory has a sparse copy of each needed file of a
// manifest, named after the file's hash. An interrupted pull leaves the copies, and the next pull verifies and reuses them.

// maxConcurrentContents limits the contents of one tree that are read at the same time.
const maxConcurrentContents = 8

// download is the data of one pull.
type download struct {
	*pull
	dir      string
	contents []*downloadedContent
	files    []*downloadedFile
	current  map[string]bool // the paths whose local files have the right data
}

// downloadedContent is a dirtree.Content and a chunkWriter for the copies of a Remote's files.
type downloadedContent struct {
	remote *Remote
	files  map[int]*downloadedFile // by the position in the manifest
	// By chunk.
	isLocal, isPresent []atomic.Bool // the destination has the chunk; the copy has the chunk
	isNeeded           []bool
}

// downloadedFile is the copy of one file of a manifest.
type downloadedFile struct {
	content   *downloadedContent
	file      int
	path      string
	entries   []int // of the tree, by offset; only the first of several hard links
	isResumed bool
	writeMu   sync.Mutex // Linux serializes the writes to a file with a lock whose waiters spin
}

// newDownload makes the entries of p's tree read from the directory dir. existing is the result of inspectDest.
func newDownload(p *pull, dir string, existing []fs.FileInfo) *download {
	d := &download{pull: p, dir: dir, current: map[string]bool{}}
	byRemote := map[dirtree.Content]*downloadedContent{}
	isLinked := map[[2]any]bool{}
	copies := map[string]int{}
	for i := range p.tree.Entries {
		e := &p.tree.Entries[i]
		if existing[i] != nil && dirtree.CanKeep(existing[i], e) {
			d.current[e.Path] = true
		}
		if e.Size == 0 {
			continue
		}
		c := byRemote[e.Content]
		if c == nil {
			c = newDownloadedContent(e.Content.(*Remote))
			byRemote[e.Content] = c
			d.contents = append(d.contents, c)
		}
		e.Content = c
		if e.Link != "" && isLinked[[2]any{c, e.Link}] {
			continue
		} else if e.Link != "" {
			isLinked[[2]any{c, e.Link}] = true
		}
		f := c.files[int(e.File)]
		if f == nil {
			name := fmt.Sprintf("%x", fileSum(c.Manifest(), int(e.File)))
			copies[name]++
			f = &downloadedFile{content: c, file: int(e.File), path: filepath.Join(dir, fmt.Sprint(name, "-", copies[name]))}
			c.files[f.file] = f
			d.files = append(d.files, f)
		}
		f.entries = append(f.entries, i)
	}
	for _, f := range d.files {
		slices.SortStableFunc(f.entries, func(a, b int) int { return cmp.Compare(p.tree.Entries[a].Offset, p.tree.Entries[b].Offset) })
	}
	return d
}

func newDownloadedContent(r *Remote) *downloadedContent {
	n := r.manifest.NumChunks()
	c := &downloadedContent{remote: r, files: map[int]*downloadedFile{}, isNeeded: make([]bool, n)}
	c.isLocal = make([]atomic.Bool, n)
	c.isPresent = make([]atomic.Bool, n)
	return c
}

// run obtains the data of all entries that differ from the local files.
func (d *download) run(ctx context.Context) error {
	if _, err := os.Lstat(d.dest); err == nil {
		if err := d.forEachChunk(ctx, d.compareChunk); err != nil {
			return err
		}
	}
	if err := d.createCopies(ctx); err != nil {
		return err
	}
	if err := d.forEachChunk(ctx, d.reuseChunk); err != nil {
		return err
	}
	progress := &progressTracker{onProgress: d.OnProgress}
	for _, c := range d.contents {
		progress.progress.Total += sizeOfRanges(c.Manifest(), c.selectChunks(func(i int) bool { return c.isNeeded[i] }))
		progress.progress.Bytes -= sizeOfRanges(c.Manifest(), c.missingChunks())
	}
	progress.progress.Bytes += progress.progress.Total
	progress.recordChunk(0, 0)
	fetchSmallContents(ctx, d.contents, progress)
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentContents)
	for _, c := range d.contents {
		group.Go(func() error { return RetryTransient(ctx, func() error { return c.fetchMissing(ctx, progress) }) })
	}
	return group.Wait()
}

// forEachChunk calls do concurrently for the chunks of the downloaded files. buf has the size of the chunk.
func (d *download) forEachChunk(ctx context.Context, do func(f *downloadedFile, i int, buf []byte) error) error {
	ends := make([]int, len(d.files)+1) // numbers the chunks of all files
	for n, f := range d.files {
		chunks := f.content.Manifest().FileChunks(f.file)
		ends[n+1] = ends[n] + chunks.To - chunks.From
	}
	return chunk.ForEachParallel(ctx, ends[len(d.files)], func(number int, buf []byte) error {
		n, _ := slices.BinarySearch(ends, number+1)
		f := d.files[n-1]
		m := f.content.Manifest()
		i := m.FileChunks(f.file).From + number - ends[n-1]
		return do(f, i, buf[:m.Chunk(i).Size])
	})
}

func (d *download) compareChunk(f *downloadedFile, i int, buf []byte) error {
	f.content.isLocal[i].Store(d.readLocalChunk(f, i, buf))
	if d.OnCompared != nil {
		d.OnCompared(int64(len(buf)))
	}
	return nil
}

// readLocalChunk assembles a chunk from the local files, and reports whether the result has the right hash. It follows
// symbolic links, because a file that replaces a link often has the data of the link's target.
func (d *download) readLocalChunk(f *downloadedFile, i int, buf []byte) bool {
	m := f.content.Manifest()
	start := m.Chunk(i).Offset
	first, _ := slices.BinarySearchFunc(f.entries, start+1, func(entry int, end int64) int {
		return cmp.Compare(d.tree.Entries[entry].Offset+d.tree.Entries[entry].Size, end)
	})
	rest := buf
	for _, entry := range f.entries[first:] {
		e := &d.tree.Entries[entry]
		from := start + int64(len(buf)-len(rest)) - e.Offset
		if len(rest) == 0 || from < 0 {
			break
		}
		part := rest[:min(int64(len(rest)), e.Size-from)]
		if readFileAt(d.localPath(e), part, from) != nil {
			return false
		}
		rest = rest[len(part):]
	}
	return len(rest) == 0 && m.MatchesChunk(i, buf)
}

func readFileAt(path string, dst []byte, at int64) error {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return cmp.Or(err, fs.ErrInvalid)
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return chunk.ReadSparse(f, dst, at)
}

// createCopies finds the needed chunks, and allocates their files, so that a full disk is detected before the transfer.
func (d *download) createCopies(ctx context.Context) error {
	var needed []*downloadedFile
	for _, f := range d.files {
		isNeeded := false
		for _, entry := range f.entries {
			e := &d.tree.Entries[entry]
			chunks := e.Chunks()
			for i := chunks.From; i < chunks.To; i++ {
				if !f.content.isLocal[i].Load() {
					delete(d.current, e.Path)
				}
			}
			for i := chunks.From; i < chunks.To && !d.current[e.Path]; i++ {
				f.content.isNeeded[i] = true
				isNeeded = true
			}
		}
		if isNeeded {
			needed = append(needed, f)
		}
	}
	if d.files = needed; len(needed) == 0 {
		return nil
	}
	if !isRealDir(d.dir) {
		_ = os.Remove(d.dir) // Mkdir reports a failure
		if err := os.Mkdir(d.dir, 0o700); err != nil {
			return err
		}
	}
	root, err := os.OpenRoot(d.dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return chunk.ForEachParallel(ctx, len(needed), func(n int, _ []byte) error { return needed[n].create(root) })
}

func (f *downloadedFile) create(dir *os.Root) error {
	name := filepath.Base(f.path)
	if info, err := dir.Lstat(name); err == nil {
		if f.isResumed = info.Mode().IsRegular() && !chunk.HasOtherLinks(info); !f.isResumed {
			_ = dir.RemoveAll(name) // OpenFile reports a failure
		}
	}
	out, err := dir.OpenFile(name, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.content.Manifest().AllocateFile(out, f.file), out.Close())
}

// reuseChunk obtains a needed chunk without a transfer, if possible.
func (d *download) reuseChunk(f *downloadedFile, i int, buf []byte) error {
	c := f.content
	m := c.Manifest()
	switch {
	case !c.isNeeded[i]:
	case f.isResumed && readFileAt(f.path, buf, m.Chunk(i).Offset) == nil && m.MatchesChunk(i, buf), !f.isResumed && m.IsZeroChunk(i):
		c.isPresent[i].Store(true)
	case c.isLocal[i].Load() && d.readLocalChunk(f, i, buf):
		return f.write(i, buf)
	}
	return nil
}

func (c *downloadedContent) selectChunks(include func(i int) bool) (ranges []chunk.Range) {
	for i := range c.isNeeded {
		if include(i) {
			ranges = chunk.AppendChunk(ranges, i)
		}
	}
	return ranges
}

func (c *downloadedContent) missingChunks() []chunk.Range {
	return c.selectChunks(func(i int) bool { return c.isNeeded[i] && !c.isPresent[i].Load() })
}

func (c *downloadedContent) fetchMissing(ctx context.Context, progress *progressTracker) error {
	if err := c.remote.fetch(ctx, c, c.missingChunks(), progress); err != nil {
		return err
	}
	if c.missingChunks() != nil {
		return incompleteTransferError()
	}
	for file, f := range c.files {
		if m := c.Manifest(); !m.HasChunkHashes() {
			if matches, err := m.MatchesV1File(file, dirtree.OpenFile(c, file)); !matches {
				return errors.Join(cmp.Or(err, chunk.ErrCorrupt), os.Remove(f.path))
			}
		}
	}
	return nil
}

func (c *downloadedContent) Manifest() *chunk.Manifest { return c.remote.manifest }

func (c *downloadedContent) WriteChunk(i int, raw []byte) error {
	m := c.Manifest()
	if !c.isNeeded[i] || m.HasChunkHashes() && !m.MatchesChunk(i, raw) {
		return fmt.Errorf("chunk %d of %s: %w", i, m.Digest(), chunk.ErrCorrupt)
	}
	return c.files[m.Chunk(i).File].write(i, raw)
}

func (f *downloadedFile) write(i int, raw []byte) error {
	out, err := os.OpenFile(f.path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	f.writeMu.Lock()
	err = chunk.WriteWithHoles(out, raw, f.content.Manifest().Chunk(i).Offset)
	f.writeMu.Unlock()
	if err := errors.Join(err, out.Close()); err != nil {
		return err
	}
	f.content.isPresent[i].Store(true)
	return nil
}

var errDestChanged = errors.New("the local file changed during the download; run the command again")

func (c *downloadedContent) ReadChunk(i int, dst []byte) ([]byte, error) {
	if !c.isPresent[i].Load() {
		return nil, errDestChanged
	}
	k := c.Manifest().Chunk(i)
	dst = slices.Grow(dst[:0], k.Size)[:k.Size]
	return dst, readFileAt(c.files[k.File].path, dst, k.Offset)
}

// isCurrent implements dirtree.ExtractOptions.IsCurrent. A changed pack also has files that have not changed.
func (d *download) isCurrent(e *dirtree.Entry, data *dirtree.Reader) bool {
	if d.current[e.Path] || e.Size == 0 {
		return true
	}
	if e.IsWholeFile() && e.Content.Manifest().HasChunkHashes() {
		return false
	}
	local, err := os.Open(d.localPath(e))
	if err != nil {
		return false
	}
	defer local.Close()
	isSame, _ := dirtree.HaveSameData(local, data.Open(e)) // the extractor reports an error in the download
	return isSame
}

// place implements dirtree.ExtractOptions.Place. It moves a complete copy that no other entry needs.
func (d *download) place(e *dirtree.Entry, dst string) (dirtree.Placement, error) {
	f := e.Content.(*downloadedContent).files[int(e.File)]
	if len(f.entries) == 1 && !d.current[e.Path] && os.Rename(f.path, dst) == nil {
		return dirtree.Placed, nil
	}
	return dirtree.NotPlaced, nil
}

// release implements dirtree.ExtractOptions.OnRead, so that the disk need not hold packed data twice.
func (d *download) release(content dirtree.Content, file int) {
	if c, isDownloaded := content.(*downloadedContent); isDownloaded && c.files[file] != nil {
		_ = os.Remove(c.files[file].path)
	}
}

// removeIfEmpty removes the copies that have no data, and the directory unless it holds a partial download.
func (d *download) removeIfEmpty() {
	for _, f := range d.files {
		chunks := f.content.Manifest().FileChunks(f.file)
		hasData := f.isResumed
		for i := chunks.From; i < chunks.To && !hasData; i++ {
			hasData = f.content.isPresent[i].Load()
		}
		if !hasData {
			_ = os.Remove(f.path)
		}
	}
	_ = os.Remove(d.dir)
}
