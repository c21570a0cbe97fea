package server

import (
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/metrics"
)

// This file handles a leader whose disk is nearly full. A server exits if it cannot write the Raft
// log, so the leader reserves the remaining space for updating and stopping existing jobs. The
// leader rejects new jobs, and transfers leadership if another voter has enough space.

// minFreeDiskBytes is the free space required to accept a job. It covers two snapshots and the log
// between them.
const minFreeDiskBytes = 128 << 20

// minSuccessorDiskBytes is the free space that a voter needs to take over from a leader with a
// nearly full disk. The margin above minFreeDiskBytes prevents a transfer back.
const minSuccessorDiskBytes = 2 * minFreeDiskBytes

// diskTransferIntervals is the minimum time between attempts to transfer leadership because of disk
// space, in health intervals. The leader accepts no writes during an attempt.
const diskTransferIntervals = 30

// diskSpace returns the free and total bytes of the data directory's file system. A size of 0 means
// unknown.
func (s *Server) diskSpace() (free, size int64) {
	if s.cfg.diskSpace != nil {
		return s.cfg.diskSpace()
	}
	return metrics.DiskSpace(s.dir.Path())
}

// transferLeadershipIfDiskFull transfers leadership if this server's disk is nearly full and
// another voter has enough space.
func (m *membership) transferLeadershipIfDiskFull() {
	s := m.server
	free, size := s.diskSpace()
	if size == 0 || free >= minFreeDiskBytes || time.Since(m.lastDiskTransfer) < diskTransferIntervals*s.cfg.Timing.HealthInterval {
		return
	}
	seen, _, err := m.observeCluster()
	target := seen.VoterWithDiskSpace(minSuccessorDiskBytes)
	if err != nil || target == "" {
		return
	}
	m.lastDiskTransfer = time.Now()
	s.log.Warn("transferring leadership because this server's disk is nearly full", "to", target, "free MiB", free>>20, "dir", s.dir.Path())
	s.flushServiceUsage()
	if err := s.raft.TransferLeadership(target); err != nil {
		s.usageFlushed.Store(false)
		s.log.Warn("failed to transfer leadership; will retry", "err", err)
	}
}

// checkDiskSpaceForSubmit returns an error if commands include a job submission and the disk is
// nearly full. size and free are the total and free bytes of the file system that holds dir. A size
// of 0 means unknown.
func checkDiskSpaceForSubmit(commands []*pb.Command, server, dir string, free, size int64) error {
	if size == 0 || free >= minFreeDiskBytes {
		return nil
	}
	for _, c := range commands {
		if c.GetSubmitJob() != nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the leader, server %s, has only %d MiB of free disk space in %s; new jobs are rejected below %d MiB", server, free>>20, dir, minFreeDiskBytes>>20).
				Hint("free disk space on that server; the leader transfers leadership if another server has %d MiB free; existing jobs are not affected", minSuccessorDiskBytes>>20)
		}
	}
	return nil
}
