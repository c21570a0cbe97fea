package audit

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"llmos/proto/util/atomicfile"
)

// writeLoop writes queued items until Close is called.
func (l *Log) writeLoop() {
	defer close(l.done)
	minute := l.cfg.DenialFlushTick
	if minute == nil {
		tick := time.NewTicker(time.Minute)
		defer tick.Stop()
		minute = tick.C
	}
	wake, gather := l.wake, time.NewTimer(batchDelay)
	defer gather.Stop()
	for {
		select {
		case <-wake:
			gather.Reset(batchDelay)
			wake = nil // otherwise a steady flow of items would reset the timer forever
		case <-gather.C:
			l.drainQueue()
			wake = l.wake
		case it := <-l.flushes:
			l.drainQueue()
			l.syncToDisk(it)
			close(it.flushed)
		case <-minute:
			l.writeDenials()
		case <-l.stop:
			l.flushAndCloseFiles()
			return
		}
	}
}

// flushAndCloseFiles writes everything recorded before Close and closes the files.
func (l *Log) flushAndCloseFiles() {
	l.drainQueue()
	l.writeDenials()
	l.mu.Lock()
	gap := l.queueGap
	l.mu.Unlock()
	l.syncToDisk(queueItem{gap: gap, index: l.coveredIndex.Load()})
	_ = errors.Join(l.changes.close(), l.calls.close(), l.auth.close()) // syncToDisk has already logged any sync error
	l.forwarder.close()
}

// drainQueue writes all queued items in batches of maxBatchItems.
func (l *Log) drainQueue() {
	for more := true; more; {
		var changeLines, callLines []*Line
		for n := 0; more && n < maxBatchItems; n++ {
			select {
			case it := <-l.queue:
				l.queuedBytes.Add(-it.bytes)
				if it.gap != nil {
					changeLines = append(changeLines, l.newGapLine(it.gap))
				}
				if it.call != nil {
					callLines = append(callLines, it.call)
				}
				changeLines = append(changeLines, l.changeLines(it)...)
			default:
				more = false
			}
		}
		l.writeLines(&l.changes, changeLines)
		l.writeLines(&l.calls, callLines)
	}
}

// changeLines returns a line for each command in the item's entry that has a caller and was not
// written before a restart.
func (l *Log) changeLines(it queueItem) (out []*Line) {
	for i, c := range it.entry.GetCommands() {
		if c.GetCaller() == nil || i >= len(it.results) || it.index == l.resumeIndex && i <= l.resumePart {
			continue
		}
		out = append(out, newChangeLine(it.index, i, it.timeMS, c, it.results[i]))
	}
	return out
}

// newGapLine returns the line that stands in for the missing changes in g.
func (l *Log) newGapLine(g *Gap) *Line {
	return &Line{Time: formatTimestamp(l.cfg.Now().UnixMilli()), Index: g.To, Gap: g}
}

// writeLines appends lines to one series. If changes cannot be written, the next successful write
// starts with a gap line for them.
func (l *Log) writeLines(s *rotatingFile, lines []*Line) {
	if len(lines) == 0 {
		return
	}
	if s == &l.changes && l.writeGap != nil {
		lines = append([]*Line{l.newGapLine(l.writeGap)}, lines...)
	}
	out, err := s.appendLines(lines)
	if err == nil {
		if s == &l.changes {
			l.writeGap = nil
		}
		if l.failing {
			l.failing = false
			l.cfg.Log.Info("audit log writes have resumed", "lost", l.lost.Load())
		}
		l.forwarder.enqueue(out)
		return
	}
	var gap *Gap
	for _, line := range lines {
		if line.Gap != nil {
			gap = gap.union(*line.Gap)
			continue
		}
		l.lost.Add(1)
		gap = gap.union(Gap{From: line.Index, To: line.Index, Lost: 1, Reason: gapReasonWriteFailed})
	}
	if s == &l.changes {
		l.writeGap = gap
	}
	if !l.failing {
		l.failing = true
		l.cfg.Log.Warn("failed to write the audit log; entries are lost until writes succeed again", "dir", l.cfg.Dir, "err", err)
	}
}

// syncToDisk syncs all series and stores the item's index in flushedIndexFile. Every change up to
// that index has a line or is covered by a gap line.
func (l *Log) syncToDisk(it queueItem) {
	var gaps []*Line
	if it.gap != nil {
		gaps = append(gaps, l.newGapLine(it.gap))
	} else if l.writeGap != nil {
		gap := l.writeGap
		l.writeGap, gaps = nil, append(gaps, l.newGapLine(gap))
	}
	l.writeLines(&l.changes, gaps)
	if l.writeGap != nil {
		return // after a restart, replaying the Raft log may fill the gap
	}
	name := filepath.Join(l.cfg.Dir, flushedIndexFile)
	err := errors.Join(l.changes.sync(), l.calls.sync(), l.auth.sync(), os.MkdirAll(l.cfg.Dir, 0o700))
	if err == nil {
		err = atomicfile.WriteUnsynced(name, strconv.AppendUint(nil, it.index, 10), 0o600)
	}
	if err != nil {
		l.cfg.Log.Warn("failed to sync the audit log to disk; the latest entries could be lost in a crash", "dir", l.cfg.Dir, "err", err)
	}
}

// countLines returns the number of lines in the output of appendLines.
func countLines(out []byte) uint64 { return uint64(bytes.Count(out, []byte("\n"))) }
