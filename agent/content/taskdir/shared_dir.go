package taskdir

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
)

// This file coordinates the tasks that use one checkpoint directory in a workdir. They may run on
// different nodes, and no server knows which nodes share a file system. Each task therefore keeps a
// marker file in a state directory next to the checkpoint directory.

const (
	markerRefreshInterval = 10 * time.Second
	markerLifetime        = 3 * markerRefreshInterval // an older marker belongs to a lost task
	abandonedMarkerAge    = 24 * time.Hour
	restorePollInterval   = 50 * time.Millisecond
	maxMarkers            = 1 << 16

	// The marker of a rank is ATTEMPT+RANK, with these suffixes.
	localSuffix     = "+local"     // a lower rank runs on the same node
	auxiliarySuffix = "+auxiliary" // the rank does not train
	endedSuffix     = "+ended"
	// ATTEMPT+claimName links to the rank that restores the directory, and then creates ATTEMPT+restoredName.
	claimName    = "claim"
	restoredName = "restored"
	// replacedDirName holds the entries that a restore has moved aside, in a directory for each attempt.
	replacedDirName = "replaced"
)

// SharedDir is one task's handle on the state directory of a checkpoint directory.
type SharedDir struct {
	root    *taskfs.Dir
	dir     string // the state directory, relative to root
	job     string
	attempt string // differs between clusters, whose job IDs can be equal
	rank    int32
	marker  string

	ignoreBefore time.Time // the markers of the job that this job resumed from are older
	refreshedAt  time.Time
}

// NewSharedDir returns the state directory for the checkpoint directory d. It is next to d, because
// frameworks misread extra entries, unless entries cannot be moved there.
func NewSharedDir(d *CheckpointDir, a *pb.Assignment, uid int) *SharedDir {
	task, key := a.GetTask(), sha256.Sum256(a.GetAttemptKey())
	s := &SharedDir{root: d.Root, job: task.GetJobId(), rank: task.GetRank(), attempt: fmt.Sprintf("%s.e%d.%x", task.GetJobId(), task.GetEpoch(), key[:4]),
		ignoreBefore: time.UnixMilli(a.GetResume().GetCheckpoint().GetTree().GetSourceFinishedMs())}
	s.marker = s.attempt + "+" + strconv.Itoa(int(s.rank))
	if task.GetLocalRank() > 0 {
		s.marker += localSuffix
	}
	if a.GetRole().GetAuxiliary() {
		s.marker += auxiliarySuffix
	}
	name := checkpoint.StateDirName(path.Base(d.Path), cmp.Or(max(uid, 0), os.Geteuid()))
	s.dir = path.Join(path.Dir(d.Path), name)
	if !s.canMoveEntriesOf(d.Path) {
		s.dir = path.Join(d.Path, name)
	}
	return s
}

// canMoveEntriesOf reports whether the task can move the entries of dir to the state directory.
func (s *SharedDir) canMoveEntriesOf(dir string) bool {
	source, sourceErr := s.root.Stat(dir)
	parent, parentErr := s.root.Stat(path.Dir(s.dir))
	if sourceErr == nil && parentErr == nil && source.Sys().(*syscall.Stat_t).Dev != parent.Sys().(*syscall.Stat_t).Dev {
		return false
	}
	err := s.root.MkdirAll(s.dir, 0o755)
	_ = s.root.RemoveEmptyDir(s.dir) // it is created again when it is needed
	return !errors.Is(err, fs.ErrPermission) && !errors.Is(err, syscall.EROFS)
}

func (s *SharedDir) pathOf(name string) string { return path.Join(s.dir, name) }

// touch creates or refreshes a file in the state directory.
func (s *SharedDir) touch(name string) error {
	var err error
	for range 8 { // another task can remove the empty directory at any time
		_ = s.root.MkdirAll(s.dir, 0o755) // OpenFile reports the error
		var f *os.File
		if f, err = s.root.OpenFile(s.pathOf(name), os.O_WRONLY|os.O_CREATE|os.O_TRUNC|syscall.O_NONBLOCK|syscall.O_NOFOLLOW, 0o644); err == nil {
			return f.Close()
		}
	}
	return err
}

// RestoreOnce calls restore in exactly one of the attempt's tasks that share the directory. The
// other tasks wait until that call has returned.
func (s *SharedDir) RestoreOnce(ctx context.Context, restore func() error) error {
	claim, rank := s.pathOf(s.attempt+"+"+claimName), strconv.Itoa(int(s.rank))
	if s.touch(s.marker) != nil {
		return restore() // the task cannot write to the directory, so it cannot disturb another task
	}
	_ = s.root.Symlink(rank, claim) // fails if another task was first
	if winner, err := s.root.Readlink(claim); err != nil || winner == rank {
		if err := restore(); err != nil {
			return err
		}
		return s.touch(s.attempt + "+" + restoredName)
	}
	retry := backoff.New(restorePollInterval, time.Second)
	for IsMissing(s.root, s.pathOf(s.attempt+"+"+restoredName)) {
		if err := ctxtime.Sleep(ctx, retry.Next()); err != nil { // if the restore fails, the attempt ends
			return err
		}
		_ = s.touch(s.marker) // also expires the directory in the cache of a network file system
	}
	return nil
}

// DirUsers describes who else uses a checkpoint directory.
type DirUsers struct {
	Ranks          []int32 // the attempt's other ranks, in ascending order
	LocalRanks     []int32 // the subset of Ranks that run on the same node as a lower rank
	AuxiliaryRanks []int32 // the subset of Ranks that do not train
	Running        bool    // one of Ranks has not ended
	OtherJob       string  // a different job that is running, or ""
}

// Users lists the other users, and refreshes the task's marker if that is due.
func (s *SharedDir) Users(now time.Time) (u DirUsers) {
	if now.Sub(s.refreshedAt) >= markerRefreshInterval && s.touch(s.marker) == nil {
		s.refreshedAt = now
	}
	own, err := s.root.Lstat(s.pathOf(s.marker))
	if err != nil {
		return u
	}
	names, _ := chunk.ReadDirNames(s.root, s.dir, maxMarkers)
	for _, name := range names {
		fields := strings.Split(name, "+")
		rank, err := strconv.ParseInt(append(fields, "")[1], 10, 32)
		ended := strings.HasSuffix(name, endedSuffix)
		switch job := jobOfMarker(name); {
		case err != nil || fields[0] == s.attempt && int32(rank) == s.rank:
		case fields[0] == s.attempt:
			u.Ranks = append(u.Ranks, int32(rank))
			u.Running = u.Running || !ended
			if strings.Contains(name, auxiliarySuffix) {
				u.AuxiliaryRanks = append(u.AuxiliaryRanks, int32(rank))
			}
			if strings.Contains(name, localSuffix) {
				u.LocalRanks = append(u.LocalRanks, int32(rank))
			}
		case job != s.job && !ended:
			// Both times come from the file system's clock.
			if info, err := s.root.Lstat(s.pathOf(name)); err == nil && own.ModTime().Sub(info.ModTime()) < markerLifetime && info.ModTime().After(s.ignoreBefore) {
				u.OtherJob = job
			}
		}
	}
	slices.Sort(u.Ranks)
	u.Ranks = slices.Compact(u.Ranks)
	return u
}

func jobOfMarker(name string) string {
	attempt, _, _ := strings.Cut(name, "+")
	attempt = strings.TrimSuffix(attempt, path.Ext(attempt))
	return strings.TrimSuffix(attempt, path.Ext(attempt))
}

// Leave marks the task as ended. The attempt's last task removes the markers of its job, the
// abandoned markers of other jobs, and the state directory if nothing else is in it.
func (s *SharedDir) Leave(now time.Time) {
	s.refreshedAt = now
	if s.root.Rename(s.pathOf(s.marker), s.pathOf(s.marker+endedSuffix)) != nil {
		return
	}
	s.marker += endedSuffix
	if s.Users(now).Running {
		return
	}
	names, _ := chunk.ReadDirNames(s.root, s.dir, maxMarkers)
	for _, name := range names {
		info, err := s.root.Lstat(s.pathOf(name))
		if err != nil || info.IsDir() || !strings.Contains(name, "+") {
			continue
		}
		if strings.HasPrefix(name, s.attempt+"+") || s.isEarlierAttempt(name) || now.Sub(info.ModTime()) > abandonedMarkerAge {
			_ = s.root.RemoveAll(s.pathOf(name)) // a later task tries again
		}
	}
	_ = s.root.RemoveEmptyDir(s.dir)
}

// isEarlierAttempt reports whether a marker belongs to an earlier attempt of the task's job.
func (s *SharedDir) isEarlierAttempt(name string) bool {
	epoch := func(marker string) (n uint64) {
		_, _ = fmt.Sscanf(strings.TrimPrefix(marker, s.job), ".e%d.", &n)
		return n
	}
	return jobOfMarker(name) == s.job && epoch(name) < epoch(s.attempt)
}

// MoveAside moves an entry of the checkpoint directory d into the state directory.
func (s *SharedDir) MoveAside(d *CheckpointDir, name string) error {
	to := path.Join(s.AsideDir(), name)
	err := s.root.MkdirAll(path.Dir(to), 0o755)
	for n := 1; !IsMissing(s.root, to) && n < maxMarkers; n++ { // an interrupted restore has moved another version
		to = path.Join(s.AsideDir(), name+"."+strconv.Itoa(n))
	}
	if err == nil || errors.Is(err, fs.ErrExist) {
		err = s.root.Rename(path.Join(d.Path, name), to)
	}
	if err != nil {
		return fmt.Errorf("cannot move %s aside: %w", name, err)
	}
	return nil
}

// AsideDir returns the directory that receives the entries that this attempt moves aside.
func (s *SharedDir) AsideDir() string {
	return path.Join(s.dir, replacedDirName, strings.TrimSuffix(s.attempt, path.Ext(s.attempt)))
}
