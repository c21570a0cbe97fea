package state

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/bits"

	"google.golang.org/protobuf/proto"
)

// tableID identifies a table in the state hash. The values are part of the hash and must never be
// reused.
type tableID = byte

const (
	tableCluster tableID = iota + 1
	tableJobs
	tableAttempts
	tableTasks
	tableNodes
	tableAccounts
	tableAllocations
	tableQueues
	tableTokens
	tableRequests
	tableSequences
	tableEvents
	tableUsage
	tableReservations
	tableConfig
	tableCheckpoints
	tableArtifacts
	tableVersions
	tableAccessKeys
	tableUsers
	tableAccess
	tableSecrets
	tableEnrollments
	tableDestinations
	tableOutbox
	tableNotifySettings
	tablePools
	tablePoolHosts
	tableVolumes
	tableDeletedJobs
	tableSiteRuns
	tableRemovedVolumes
	tableDeletedArtifacts
)

// hashSum is an incremental hash of a set of records: the sum of the records' SHA-256 digests
// modulo 2^256. An update subtracts the old record and adds the new record, so the cost is
// independent of the state size. The hash detects servers that diverged because of a bug. It does
// not resist deliberate collisions, but such an attack would require write access to the Raft log.
type hashSum [4]uint64

// Add adds o to the sum.
func (s *hashSum) Add(o hashSum) {
	var carry uint64
	for i := range s {
		s[i], carry = bits.Add64(s[i], o[i], carry)
	}
}

// Sub subtracts o from the sum.
func (s *hashSum) Sub(o hashSum) {
	var borrow uint64
	for i := range s {
		s[i], borrow = bits.Sub64(s[i], o[i], borrow)
	}
}

// Bytes returns the sum in little-endian byte order.
func (s hashSum) Bytes() (out [32]byte) {
	for i, word := range s {
		binary.LittleEndian.PutUint64(out[8*i:], word)
	}
	return out
}

// hashSumFromDigest converts the SHA-256 digest of one record to a hashSum.
func hashSumFromDigest(hash [32]byte) (s hashSum) {
	for i := range s {
		s[i] = binary.LittleEndian.Uint64(hash[8*i:])
	}
	return s
}

// recordHasher hashes a record together with its table ID and key. The zero value is ready to use.
// A recordHasher is not safe for concurrent use.
type recordHasher struct{ buf []byte }

func (h *recordHasher) encodePrefix(table byte, key []byte) []byte {
	return append(binary.AppendUvarint(append(h.buf[:0], table), uint64(len(key))), key...)
}

// hashRecord returns the hash and the encoding of a record. The encoding is valid until the next
// call.
func (h *recordHasher) hashRecord(table byte, key []byte, rec proto.Message) (hashSum, []byte) {
	head := h.encodePrefix(table, key)
	buf, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(head, rec)
	if err != nil { // only invalid UTF-8 fails, which decoding the command has already rejected
		panic(fmt.Sprintf("cannot encode record %q of table %d: %v", string(key), table, err))
	}
	h.buf = buf
	return hashSumFromDigest(sha256.Sum256(buf)), buf[len(head):]
}

// hashEncoded returns the hash of a record, given the encoding that hashRecord returned.
func (h *recordHasher) hashEncoded(table byte, key []byte, text string) hashSum {
	h.buf = append(h.encodePrefix(table, key), text...)
	return hashSumFromDigest(sha256.Sum256(h.buf))
}
