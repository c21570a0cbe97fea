package logstore

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"llmos/agent/resourcepolicy"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Default log retention limits for a queue.
const (
	defaultRetention  = limits.DefaultLogRetentionMS * time.Millisecond
	defaultQueueBytes = 10 << 30
)

// retentionLimits returns how long a queue's logs are kept and how many bytes they may use in each
// store.
func retentionLimits(rules *pb.LogRules, queue string) (keep time.Duration, size int64) {
	b := rules.GetQueues()[queue]
	keep, size = time.Duration(b.GetKeepMs())*time.Millisecond, b.GetSizeBytes()
	if keep <= 0 {
		keep = defaultRetention
	}
	if size <= 0 {
		size = defaultQueueBytes
	}
	return keep, size
}

// segmentInfo holds the segment metadata needed for pruning.
type segmentInfo struct {
	modifiedNS int64
	bytes      int64
}

// prune deletes the segments of deleted jobs and the segments that exceed their queue's retention
// limits. It then deletes the oldest segments of any queue until bytesToFree bytes are freed. It
// returns the number of segments deleted.
func (rs *replicaStore) prune(ctx context.Context, rules *pb.LogRules, now time.Time, bytesToFree int64) (deleted int, err error) {
	byPart := map[string]string{}
	for queue := range rules.GetQueues() {
		byPart[encodeQueueName(queue)] = queue
	}
	deletedJobs := newDeletedJobSet(rules)
	hasDeletedLogs := false
	all := map[string][]segmentInfo{}
	for info, err := range rs.store.List(ctx, "") {
		if err != nil {
			return 0, fmt.Errorf("cannot list the stored logs: %w", err)
		}
		if deletedJobs.hasTask(taskFromSegmentKey(info.Name)) {
			hasDeletedLogs = true
			continue
		}
		part := queueFromSegmentKey(info.Name)
		all[part] = append(all[part], segmentInfo{info.Modified.UnixNano(), info.Bytes})
	}
	oldest := int64(math.MaxInt64)
	last := map[string]int64{} // by queue; segments modified at or before this time are deleted
	var rest []segmentInfo
	for part, segments := range all { // unordered: queues are evaluated independently
		queue, known := byPart[part]
		if !known {
			queue = part
		}
		keep, size := retentionLimits(rules, queue)
		var remaining []segmentInfo
		last[part], remaining = retentionCutoff(segments, now.Add(-keep).UnixNano(), size, rs.maxSegments)
		rest = append(rest, remaining...)
		for _, s := range segments {
			oldest = min(oldest, s.modifiedNS-last[part])
		}
	}
	globalCutoff := cutoffToFreeBytes(rest, bytesToFree)
	if oldest > 0 && globalCutoff == 0 && !hasDeletedLogs {
		return 0, nil
	}
	for info, err := range rs.store.List(ctx, "") {
		if err != nil {
			return deleted, fmt.Errorf("cannot list the stored logs: %w", err)
		}
		isExpired := info.Modified.UnixNano() <= max(last[queueFromSegmentKey(info.Name)], globalCutoff)
		if !isExpired && !deletedJobs.hasTask(taskFromSegmentKey(info.Name)) {
			continue
		}
		if err := rs.deleteSegment(ctx, info.Name); err != nil {
			return deleted, err
		}
		deleted++
	}
	return deleted, nil
}

// queueFromSegmentKey returns the encoded queue name in a segment's key.
func queueFromSegmentKey(name string) string {
	_, rest, _ := strings.Cut(name, "/")
	part, _, _ := strings.Cut(rest, "/")
	return part
}

// taskFromSegmentKey returns the task ID in a segment's key, possibly with a suffix.
func taskFromSegmentKey(name string) string {
	_, rest, _ := strings.Cut(name, "/")
	_, rest, _ = strings.Cut(rest, "/")
	task, _, _ := strings.Cut(rest, "/")
	return task
}

// retentionCutoff returns the modification time up to which segments must be deleted, and the
// remaining segments. The remaining segments are newer than before, total at most size bytes, and
// number at most limit.
func retentionCutoff(segments []segmentInfo, before, size int64, limit int) (last int64, remaining []segmentInfo) {
	slices.SortFunc(segments, func(a, b segmentInfo) int { return cmp.Compare(b.modifiedNS, a.modifiedNS) })
	sum := int64(0)
	for i, s := range segments {
		if sum += s.bytes; sum > size || s.modifiedNS <= before || i == limit {
			return s.modifiedNS, segments[:i]
		}
	}
	return 0, segments
}

// cutoffToFreeBytes returns the modification time up to which segments must be deleted to free
// bytesToFree bytes. It returns 0 if nothing needs to be deleted.
func cutoffToFreeBytes(segments []segmentInfo, bytesToFree int64) (last int64) {
	slices.SortFunc(segments, func(a, b segmentInfo) int { return cmp.Compare(a.modifiedNS, b.modifiedNS) })
	for _, s := range segments {
		if bytesToFree <= 0 {
			break
		}
		// Even a short log occupies a file system block.
		last, bytesToFree = s.modifiedNS, bytesToFree-s.bytes-resourcepolicy.BlockBytes
	}
	return last
}

// deleteSegment deletes a segment and invalidates the cached state of its log.
func (rs *replicaStore) deleteSegment(ctx context.Context, name string) error {
	at := name[:strings.LastIndexByte(name, '/')+1]
	if log, isSingleSegment := strings.CutSuffix(name, singleSegmentSuffix); isSingleSegment {
		at = log + "/"
	}
	l := rs.getOrCreateLog(at)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.loaded = false
	return rs.store.Delete(ctx, name)
}
