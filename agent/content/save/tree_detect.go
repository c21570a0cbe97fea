package save

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/proto/util/ctxtime"
	"llmos/transport/savetree"
)

// This file detects the finished saves in a checkpoint directory that is stored as a tree.

// detectNextTree scans the directory and decides what to store. The decision is nil if the scan
// failed, or if the directory lacks its on-demand files.
func (sv *Saver) detectNextTree(dir checkpoint.TreeDir, obs *checkpoint.Observation) (*checkpoint.Decision, error) {
	r, start := sv.tree, time.Now()
	scan, err := r.Scan(dir, obs)
	if errors.Is(err, checkpoint.ErrRejected) {
		sv.reportOnce(path.Base(sv.scanDir), rejectionReason(err))
	}
	if err != nil || !sv.isDirComplete() {
		return nil, err
	}
	sv.watchDirs(scan.Containers...)
	decision := r.Plan(scan)
	if pause := r.pacer.pauseAfter(time.Since(start)); pause > 0 && decision.Tree == nil {
		r.nextScan = sv.manager.Now().Add(pause)
	}
	for _, name := range scan.Unselected {
		sv.reportOnce(name, "the directory is not a checkpoint, but contains checkpoints; in the job file, set checkpoint: {path: "+name+"}")
	}
	for _, name := range decision.Resolved {
		sv.forgetPath(path.Join(sv.scanDir, name))
	}
	return &decision, nil
}

// hasMovedMemoryLink reports whether the task has renamed a checkpoint directory that is a link to the tmpfs.
func (sv *Saver) hasMovedMemoryLink() bool {
	if memoryDir, _ := sv.task.MemoryDirAndLink(); memoryDir == "" {
		return false
	}
	base, dir := sv.task.LocateCheckpointDir()
	home, err := sv.task.Open(base)
	if err != nil {
		return false
	}
	defer home.Close()
	link := findMemoryLink(sv.task, home, dir)
	return link != "" && link != dir
}

// observe describes the task to the tracker. outside is an announced path that no tree can hold.
func (sv *Saver) observe(ended bool, users taskdir.DirUsers) (obs *checkpoint.Observation, outside string) {
	root, dir := sv.rootAndRelPath(sv.scanDir)
	obs = &checkpoint.Observation{Announcements: map[string]checkpoint.Announcement{}, Tolerance: checkpoint.ClockTolerance(root, dir),
		OnlyAnnounced: len(users.Ranks) > 0 && users.Ranks[0] < sv.baseKey.Rank}
	for _, rank := range sv.coveredRanks(users) {
		if !slices.Contains(users.AuxiliaryRanks, rank) {
			obs.CoveredRanks++
		}
	}
	obs.Leader, obs.Leads = sv.manager.LeaderTree(sv.baseKey)
	obs.Task, obs.Now = sv.taskState(ended)
	obs.WasKilled = sv.wasKilled(obs.Task)
	obs.HasMovedDir = obs.Task != checkpoint.TaskRunning && sv.hasMovedMemoryLink()
	if obs.Task == checkpoint.TaskSucceeded && users.Running && !obs.OnlyAnnounced { // other ranks may still be writing
		obs.Task = checkpoint.TaskTerminated
	}
	if sv.watcher != nil {
		obs.Renames = sv.watcher.Renames()
	}
	for p, state := range sv.paths {
		if state.announcement == nil {
			continue
		}
		name, inside := sv.pathInTree(p)
		if info, err := root.Lstat(path.Join(dir, name)); !inside || name == "." || err == nil && info.Mode()&fs.ModeSymlink != 0 {
			return nil, state.announcement.Path
		}
		a := checkpoint.Announcement{Step: state.announcement.Step}
		if ns := state.announcement.TimeNS; ns > 0 {
			a.At = time.Unix(0, ns)
		}
		obs.Announcements[name] = a
	}
	return obs, ""
}

// coveredRanks returns the other ranks whose files the task's parts include, in ascending order.
func (sv *Saver) coveredRanks(users taskdir.DirUsers) []int32 {
	if len(users.Ranks) == 0 || users.Ranks[0] < sv.baseKey.Rank {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(users.Ranks), func(rank int32) bool {
		// If this rank announces its own shard, the node's other ranks will announce theirs.
		return sv.perRank && sv.announces && slices.Contains(users.LocalRanks, rank)
	})
}

// pathInTree converts a saver path to a path relative to the checkpoint directory.
func (sv *Saver) pathInTree(p string) (name string, inside bool) {
	if sv.scanDir == "." {
		return p, !strings.HasPrefix(p, homePathPrefix)
	}
	return cmp.Or(strings.TrimPrefix(strings.TrimPrefix(p, sv.scanDir), "/"), "."), savetree.IsWithin(p, sv.scanDir)
}

func (sv *Saver) treeDir() checkpoint.TreeDir {
	dir := sv.task.TreeDir(sv.rootAndRelPath(sv.scanDir))
	dir.Locate = func(name string) (string, bool) {
		p, err := sv.resolveTaskPath(name)
		name, inside := sv.pathInTree(p)
		return name, inside && err == nil
	}
	return dir
}

const (
	coveredRanksPollInterval = 200 * time.Millisecond
	coveredRanksMargin       = 5 * time.Second // for the stop request to reach the other nodes
)

// waitForCoveredRanks waits until the ranks whose saves a stopped task records have ended too. Those ranks
// can still be saving at their own stop signal.
func (sv *Saver) waitForCoveredRanks() {
	if sv.shared == nil || sv.tree == nil {
		return
	}
	if state, _ := sv.taskState(true); state != checkpoint.TaskStopped && state != checkpoint.TaskTerminated {
		return
	}
	grace := cmp.Or(time.Duration(sv.tree.assignment.GetRole().GetGraceMs())*time.Millisecond, exec.DefaultGrace)
	ctx, cancel := context.WithTimeout(sv.ctx, grace+coveredRanksMargin)
	defer cancel()
	for {
		users := sv.shared.Users(sv.manager.Now())
		if !users.Running || len(sv.coveredRanks(users)) == 0 || ctxtime.Sleep(ctx, coveredRanksPollInterval) != nil {
			return
		}
	}
}
