package checkpoint

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"llmos/proto/util/lazyregexp"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// frameworkLayout describes the files of a checkpoint that a framework writes in place, without a
// final rename.
type frameworkLayout struct {
	framework       string
	dirSuffix       string   // required suffix of the directory name
	markerPatterns  []string // file patterns that identify the framework
	lastFilePattern string   // pattern of the file written last
	mayGrow         bool     // the script may add its own files after the last file
}

// frameworkLayouts follows transformers 5.27 (Trainer._save_checkpoint), accelerate 1.16
// (Accelerator.save_state), lightning 2.6 (FSDPStrategy.save_checkpoint),
// torch.distributed.checkpoint and orbax 0.12. The first match applies. Other ranks write their own
// files at any time, but truncated PyTorch files can be detected from their format.
var frameworkLayouts = []frameworkLayout{
	{"Trainer", "", []string{"training_args.bin", "rng_state*.pth", trainerStateFile}, trainerStateFile, false},
	{"Accelerate", "", []string{"optimizer*.bin", "scheduler*.bin", "sampler*.bin", "random_states_*.pkl"}, "random_states_0.pkl", true},
	{"Lightning", ".ckpt", []string{".metadata", "*.distcp"}, "meta.pt", false},
	// The name is like __3.metadata when each rank saves separately.
	{"PyTorch", "", []string{".metadata", "*.distcp"}, "*.metadata", true},
	// Orbax renames the directory when it is complete.
	{"Orbax", "", []string{orbaxMetadataFile}, orbaxMetadataFile, true},
}

// earlyFilePatterns match the files that every framework writes before its last file.
var earlyFilePatterns = []string{"config.json", "model*.safetensors", "pytorch_model*", "adapter_model*", "optimizer*", "scheduler*", "*.distcp"}

const trainerStateFile, orbaxMetadataFile = "trainer_state.json", "_CHECKPOINT_METADATA"

var (
	numberedDirRE         = lazyregexp.New(`^checkpoint[-_][0-9]+$`)
	checkpointParentDirRE = lazyregexp.New(`^(checkpoints|lightning_logs|version_[0-9]+)$`)
	checkpointNameRE      = lazyregexp.New(`(?i)(checkpoint|ckpt|step|epoch|iter)[-_=]?[0-9]|\.(ckpt|pt|pth|safetensors)$`)
	weightsFileRE         = lazyregexp.New(`\.(ckpt|pt|pth|bin|pkl|safetensors)$`)
)

// IsCheckpointParentDir reports whether an entry is a directory in which a framework keeps
// checkpoints, rather than a checkpoint.
func IsCheckpointParentDir(s Entry) bool {
	return s.IsDir && !s.HasDoneMarker && checkpointParentDirRE().MatchString(s.Name)
}

// IsCheckpointName reports whether name looks like the name of a checkpoint.
func IsCheckpointName(name string) bool { return checkpointNameRE().MatchString(name) }

// IsPartiallyWritten reports whether an unstored entry left by an ended task may be a partial
// checkpoint that a framework would mistake for its latest checkpoint.
func IsPartiallyWritten(s Entry) bool {
	if s.HasDoneMarker || savetree.IsTemporaryName(s.Name) {
		return false
	}
	return s.IncompleteReason != "" || s.MayGrow || s.Overwriting || !s.Complete && s.IsDir && numberedDirRE().MatchString(s.Name)
}

// inspectDir identifies the framework that wrote dir and records in e whether the checkpoint is
// complete.
func (e *Entry) inspectDir(root chunk.Root, dir string) {
	names, err := chunk.ReadDirNames(root, dir, maxScanEntries)
	if err != nil {
		return
	}
	e.HasWeights = slices.ContainsFunc(names, weightsFileRE().MatchString)
	e.HasCheckpoints = containsCheckpoints(names)
	at := findLayout(e.Name, names)
	for _, name := range names {
		if weightsFileRE().MatchString(name) && isTruncatedZip(readHeadAndTail(root, path.Join(dir, name))) {
			e.Truncated, e.IncompleteReason = true, fmt.Sprintf("the file %s is truncated", name)
		}
	}
	if at < 0 {
		return
	}
	l := frameworkLayouts[at]
	lastFileWritten := newestWrite(root, dir, names, l.lastFilePattern)
	if lastFileWritten.IsZero() {
		e.IncompleteReason = fmt.Sprintf("the file %s, which %s writes last, is missing", strings.TrimPrefix(l.lastFilePattern, "*"), l.framework)
		return
	}
	e.Complete, e.MayGrow = true, l.mayGrow
	e.Overwriting = newestWrite(root, dir, names, earlyFilePatterns...).After(lastFileWritten)
	e.Extended = e.ChangeTime.After(lastFileWritten)
	for _, name := range names {
		if isTruncatedFile(root, path.Join(dir, name)) {
			e.Complete, e.IncompleteReason = false, fmt.Sprintf("the file %s is truncated", name)
			return
		}
	}
}

// findLayout returns the position in frameworkLayouts of a directory's layout, or -1.
func findLayout(dirName string, names []string) int {
	return slices.IndexFunc(frameworkLayouts, func(l frameworkLayout) bool {
		return strings.HasSuffix(dirName, l.dirSuffix) && matchesAnyPattern(l.markerPatterns, names)
	})
}

// containsCheckpoints reports whether a directory with the given entries holds a framework's checkpoints.
func containsCheckpoints(names []string) bool {
	return slices.Contains(names, "checkpoints") || slices.ContainsFunc(names, numberedDirRE().MatchString)
}

// newestWrite returns the time of the latest write to a file that matches a pattern, or the zero time
// if no file matches.
func newestWrite(root chunk.Root, dir string, names []string, patterns ...string) (newest time.Time) {
	for _, name := range names {
		if !matchesAnyPattern(patterns, []string{name}) {
			continue
		}
		if info, err := root.Lstat(path.Join(dir, name)); err == nil {
			if written := writeTime(info.Sys().(*syscall.Stat_t)); written.After(newest) {
				newest = written
			}
		}
	}
	return newest
}

// matchesAnyPattern reports whether any name matches any pattern.
func matchesAnyPattern(patterns, names []string) bool {
	for _, name := range names {
		for _, pattern := range patterns {
			if ok, _ := path.Match(pattern, name); ok {
				return true
			}
		}
	}
	return false
}

// inspectFile records in e whether a file is complete, if the file format shows that.
func (e *Entry) inspectFile(root chunk.Root, name string) {
	head, end := readHeadAndTail(root, name)
	switch {
	case isTruncatedFile(root, name):
		e.IncompleteReason, e.Truncated = "the file is truncated", isTruncatedZip(head, end)
	case bytes.HasPrefix(head, zipHeaderMagic):
		e.Complete, e.Step = hasZipEndRecord(end), parseLightningStep(head)
	}
}

// isTruncatedFile reports whether a file is a truncated PyTorch file (a zip archive) or a truncated
// Trainer state file.
func isTruncatedFile(root chunk.Root, name string) bool {
	head, end := readHeadAndTail(root, name)
	switch {
	case head == nil:
		return false // missing or not a regular file
	case len(head) < len(zipHeaderMagic):
		return weightsFileRE().MatchString(name) || path.Base(name) == trainerStateFile
	case path.Base(name) == trainerStateFile && !bytes.HasPrefix(head, []byte("{\n")): // the script wrote one line
		return !bytes.HasSuffix(bytes.TrimSpace(end), []byte("}")) || len(head) < headBytes && !isValidJSON(head)
	case path.Base(name) == trainerStateFile:
		// only the outermost closing brace is at the start of a line
		return !bytes.HasSuffix(bytes.TrimSpace(end), []byte("\n}"))
	}
	return isTruncatedZip(head, end)
}

// isTruncatedZip reports whether a file with the given first and last bytes is a zip archive without
// its end record.
func isTruncatedZip(head, end []byte) bool {
	return bytes.HasPrefix(head, zipHeaderMagic) && !hasZipEndRecord(end)
}

const (
	headBytes         = 4 << 10
	zipEndRecordBytes = 22 // size of the end of central directory record without its comment
	tailBytes         = zipEndRecordBytes + 1<<16
)

var zipHeaderMagic, zipEndMagic = []byte("PK\x03\x04"), []byte("PK\x05\x06")

// readHeadAndTail returns the first and last bytes of a regular file, or nil if name is not a
// readable regular file.
func readHeadAndTail(root chunk.Root, name string) (head, end []byte) {
	if info, err := root.Lstat(name); err != nil || !info.Mode().IsRegular() {
		return nil, nil
	}
	// O_NONBLOCK, because a FIFO may have replaced the file.
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, nil
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Mode()&fs.ModeType != 0 {
		return nil, nil
	}
	return readRange(f, 0, min(info.Size(), headBytes)), readRange(f, max(info.Size()-tailBytes, 0), min(info.Size(), tailBytes))
}

func readRange(f io.ReaderAt, from, size int64) []byte {
	buf := make([]byte, size)
	n, _ := f.ReadAt(buf, from)
	return buf[:n]
}

// hasZipEndRecord reports whether end finishes with a zip end of central directory record and a
// comment of the length that the record specifies.
func hasZipEndRecord(end []byte) bool {
	at := bytes.LastIndex(end, zipEndMagic)
	if at < 0 || len(end)-at < zipEndRecordBytes {
		return false
	}
	comment := int(end[at+20]) | int(end[at+21])<<8
	return at+zipEndRecordBytes+comment == len(end)
}

// parseLightningStep returns the global_step of a Lightning checkpoint, or 0 if it is not found. In
// the pickle, the key is followed by a memo opcode and then by an integer of 1, 2 or 4 bytes.
func parseLightningStep(head []byte) int64 {
	_, rest, found := bytes.Cut(head, []byte("global_step"))
	if !found || len(rest) < 16 {
		return 0
	}
	switch rest[0] {
	case 'q': // BINPUT; the other cases are LONG_BINPUT and MEMOIZE
		rest = rest[2:]
	case 'r':
		rest = rest[5:]
	case '\x94':
		rest = rest[1:]
	}
	size, known := map[byte]int{'K': 1, 'M': 2, 'J': 4}[rest[0]]
	if !known {
		return 0
	}
	step := int64(0)
	for i := size; i > 0; i-- {
		step = step<<8 | int64(rest[i])
	}
	return step
}
