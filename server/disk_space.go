package server

import (
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file rejects new jobs while the leader's disk is nearly full. A server exits if it cannot
// write the Raft log, so the remaining space is reserved for updating and stopping existing jobs.

// minFreeDiskBytes is the free space required to accept a job. It covers two snapshots and the log
// between them.
const minFreeDiskBytes = 128 << 20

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
				Hint("free disk space on that server, or stop that server so that another server becomes the leader; existing jobs are not affected")
		}
	}
	return nil
}
