package state

import (
	"encoding/binary"
	"strconv"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Keys are encoded so that byte order matches the iteration order of each table. Variable-length
// key parts contain no zero byte (see IsValidID) and are terminated by a zero byte.

// MaxIDBytes is the maximum length of any identifier or name in the state.
const MaxIDBytes = limits.IDBytes

// IsValidID reports whether id can be part of a key. A valid ID has 1 to MaxIDBytes printable ASCII
// characters and no spaces.
func IsValidID(id string) bool {
	if id == "" || len(id) > MaxIDBytes {
		return false
	}
	for i := range len(id) {
		if id[i] <= ' ' || id[i] > '~' {
			return false
		}
	}
	return true
}

// ChildJobID returns the ID of child n of an array job, cron job or service. Child numbers start at
// 0.
func ChildJobID(parentID string, n int32) string { return parentID + "_" + strconv.Itoa(int(n)) }

// JobID returns the ID of the nth job submitted under a name.
func JobID(name string, n uint64) string { return name + "-" + strconv.FormatUint(n, 10) }

// TaskID returns the ID of a task, in the form <job id>.e<epoch>.r<rank>.
func TaskID(jobID string, epoch uint64, rank int32) string {
	return jobID + ".e" + strconv.FormatUint(epoch, 10) + ".r" + strconv.Itoa(int(rank))
}

func nulTerminatedKey(parts ...string) []byte {
	n := 0
	for _, p := range parts {
		n += len(p) + 1
	}
	key := make([]byte, 0, n+12)
	for _, p := range parts {
		key = append(append(key, p...), 0)
	}
	return key
}

func attemptKey(jobID string, epoch uint64) []byte {
	return binary.BigEndian.AppendUint64(nulTerminatedKey(jobID), epoch)
}

func taskKey(jobID string, epoch uint64, rank int32) []byte {
	return binary.BigEndian.AppendUint32(attemptKey(jobID, epoch), uint32(rank))
}

// taskIDKey returns the table key for a task ID, or false if the ID is malformed.
func taskIDKey(id string) ([]byte, bool) {
	jobID, rest, ok := strings.CutLast(id, ".e")
	if !ok {
		return nil, false
	}
	epochText, rankText, ok := strings.Cut(rest, ".r")
	if !ok {
		return nil, false
	}
	epoch, err := strconv.ParseUint(epochText, 10, 64)
	if err != nil {
		return nil, false
	}
	rank, err := strconv.ParseInt(rankText, 10, 32)
	if err != nil || rank < 0 {
		return nil, false
	}
	// Reject noncanonical numbers such as "+1" and "01".
	if TaskID(jobID, epoch, int32(rank)) != id {
		return nil, false
	}
	return taskKey(jobID, epoch, int32(rank)), true
}

// submitOrderKey returns a key that sorts jobs in submission order.
func submitOrderKey(j *pb.Job) []byte {
	key := binary.BigEndian.AppendUint64(make([]byte, 0, 12), j.GetSubmitIndex())
	return binary.BigEndian.AppendUint32(key, j.GetSubmitOrdinal())
}

// jobNameKey returns a key that sorts the jobs with one name newest first.
func jobNameKey(name string, j *pb.Job) []byte {
	key := binary.BigEndian.AppendUint64(nulTerminatedKey(name), ^j.GetSubmitIndex())
	return binary.BigEndian.AppendUint32(key, ^j.GetSubmitOrdinal())
}

// childKey returns a key that sorts the children of a parent in submission order.
func childKey(j *pb.Job) []byte { return append(nulTerminatedKey(j.GetParent()), submitOrderKey(j)...) }

// firstKeyPart returns the part of a key before the first zero byte.
func firstKeyPart(key string) string {
	first, _, _ := strings.Cut(key, "\x00")
	return first
}

// timeKey returns a key that sorts by time and then by ID. Times in the state are never negative.
func timeKey(ms int64, id string) []byte {
	key := binary.BigEndian.AppendUint64(make([]byte, 0, 8+len(id)), uint64(ms))
	return append(key, id...)
}

// eventKeySuffixBytes is the length of the log index and ordinal that follow the scope in an event
// key.
const eventKeySuffixBytes = 12

func eventKey(e *pb.Event) []byte {
	key := binary.BigEndian.AppendUint64(nulTerminatedKey(eventScope(e)), e.GetIndex())
	return binary.BigEndian.AppendUint32(key, e.GetOrdinal())
}
