package state

import (
	"encoding/binary"
	"strconv"

	"llmos/fsm/btree"
	"llmos/proto/compat"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
)

// Every job has a number from one cluster-wide sequence. An array with number N gives the numbers
// after N to its elements, in index order. Only N is indexed.

// numberSequence is the key of the sequence. It starts with a space, so it is not a job name.
const numberSequence = " number"

// NumberKeyPrefix starts the index keys of job numbers. No job name starts with it.
const NumberKeyPrefix = '#'

// AllocateJobNumbers returns the first of count consecutive numbers that were never used.
func (t *Txn) AllocateJobNumbers(count int) uint64 {
	last := max(t.sequences.record([]byte(numberSequence)).GetNext(), 1) - 1
	first := compat.ClusterGeneration(t.Cluster()).NextNumberAfter(last)
	t.sequences.putRecord([]byte(numberSequence), &pb.NameSequence{Name: numberSequence, Next: first + uint64(count)})
	return first
}

// ParseJobNumber reports whether text is a job number. Job names and IDs start with a letter.
func ParseJobNumber(text string) (uint64, bool) {
	if text == "" || text[0] < '1' || text[0] > '9' {
		return 0, false
	}
	n, err := strconv.ParseUint(text, 10, 64)
	return n, err == nil
}

// NumberKey returns the key of a job number in an index of job names. Higher numbers sort first, so
// the first key at or after NumberKey(n) belongs to job n or to the array that contains job n.
func NumberKey(n uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9), NumberKeyPrefix), ^n)
}

// IDOfNumber returns the ID of the job with number n, if that job is j or an element of j. Otherwise
// it returns "".
func IDOfNumber(j *pb.Job, n uint64) string {
	if j.GetNumber() == n {
		return j.GetId()
	}
	if array := j.GetSpec().GetArray(); array != nil {
		number := j.Number
		for index := range indices.Of(array).All() {
			if number++; number == n {
				return ChildJobID(j.Id, index)
			}
		}
	}
	return ""
}

// hasNumberKey reports whether j has its own entry in the index of numbers.
func (t *Txn) hasNumberKey(j *pb.Job) bool { return j.Number != 0 && !t.isArrayTask(j) }

// findNumberedID returns the ID of the job with number n, or "".
func findNumberedID(n uint64, job func(id string) *pb.Job, names *btree.Node[string]) string {
	for key, id := range names.AscendFrom(NumberKey(n)) {
		if key[0] == NumberKeyPrefix {
			return IDOfNumber(job(id), n)
		}
		break
	}
	return ""
}
