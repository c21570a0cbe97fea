// Package collective implements AllReduce, Broadcast, AllGather and Barrier over TCP for the ranks
// of one job attempt. Training programs import this package. The ranks find each other through the
// environment variables that llmos sets for every task (see FromEnv).
//
// The package does not reduce on a GPU and does not recover from failures. When a rank dies, every
// other rank gets an error that names the dead rank. llmos then restarts the gang with a higher
// epoch, which ranks of the old epoch cannot join.
//
// # Reduction algorithm
//
// The vector is divided into one slice per rank, and rank r owns slice r. Every rank sends its
// contribution to each slice, called a part, directly to the slice's owner. The owner adds the
// parts in rank order and sends the sum to all ranks. The result is therefore bit-identical on
// every rank, regardless of arrival order. Each rank sends and receives about twice the size of the
// vector. Slices are sent in chunks, so the sums of early chunks overlap with the parts of later
// chunks.
//
// # Authentication
//
// Every connection starts with a TLS 1.3 handshake. Both sides present a certificate whose Ed25519
// key is derived from the attempt key, and accept no other key. The attempt key is a secret that
// llmos gives only to the tasks of one attempt. The first frame states the job, epoch, rank and
// world size. A mismatch is rejected with an error that shows both values.
package collective

import (
	"context"
	"fmt"

	"llmos/transport/codec/gradient"
)

// Limits of a group.
const (
	WorldMax       = 1024     // ranks in a group; the ranks form a full mesh
	GatherBytesMax = 64 << 10 // bytes per rank in an AllGather
	ElementsMax    = 1 << 31  // elements in a vector
)

// AllReduce replaces data on every rank with the element-wise sum of all ranks' data. All ranks
// must pass the same length. The float32 additions follow rank order, so the result is
// bit-identical on all ranks. After an error, the contents of data are undefined and the group is
// unusable.
func (g *Group) AllReduce(ctx context.Context, data []float32) error {
	return g.AllReduceCoded(ctx, data, gradient.Exact, nil)
}

// AllReduceCoded is like AllReduce but compresses the data with codec. Each value is encoded twice
// regardless of the number of ranks: once on the way to the owner and once as part of the sum.
//
// A lossy codec stores its encoding error in residual. residual must have the same length as data,
// must start as zeros, and must be passed again with the next gradients of the same parameters. If
// residual is nil, the error is discarded.
func (g *Group) AllReduceCoded(ctx context.Context, data []float32, codec gradient.Codec, residual []float32) error {
	return g.Exchange(ctx, Exchange{Vector: sliceVector(data), Length: len(data), Reduce: true, Spread: true, Codec: codec, Residual: residual})
}

// Broadcast replaces data on every rank with an exact copy of the root's data. All ranks must pass
// the same root and length.
func (g *Group) Broadcast(ctx context.Context, root int, data []float32) error {
	if root < 0 || root >= g.cfg.World {
		return fmt.Errorf("invalid broadcast root rank %d: must be from 0 to %d", root, g.cfg.World-1)
	}
	return g.Exchange(ctx, Exchange{Vector: sliceVector(data), Length: len(data), Reduce: true, Spread: true, Single: true, Root: root})
}

// AllGather returns the bytes that each rank passed as local, indexed by rank. Lengths may differ
// between ranks, up to GatherBytesMax. The caller owns the result.
func (g *Group) AllGather(ctx context.Context, local []byte) ([][]byte, error) {
	if len(local) > GatherBytesMax {
		return nil, fmt.Errorf("cannot all-gather %d bytes; the limit is %d per rank", len(local), GatherBytesMax)
	}
	return g.allGatherBytes(ctx, opAllGather, local)
}

// Barrier returns once every rank has called it.
func (g *Group) Barrier(ctx context.Context) error {
	_, err := g.allGatherBytes(ctx, opBarrier, nil)
	return err
}

// GaveUp is the RankError.Problem of a rank whose context was canceled during a collective, for
// example because the program was told to stop.
const GaveUp = "gave up"

// RankError reports the rank that caused a collective to fail. All surviving ranks name the same
// rank.
type RankError struct {
	Job     string
	Epoch   uint64
	Rank    int    // the rank at fault
	Problem string // for example, "closed its connection"
	During  string // for example, "all-reduce 57"
	Detail  string // underlying cause; may be empty
	Via     int    // the rank that reported the failure, or -1 if observed directly
}

// Error describes the failure in one sentence.
func (e *RankError) Error() string {
	s := fmt.Sprintf("rank %d of job %s (epoch %d) %s during %s", e.Rank, e.Job, e.Epoch, e.Problem, e.During)
	if e.Detail != "" {
		s += ": " + e.Detail
	}
	if e.Via >= 0 {
		s += fmt.Sprintf(" (reported by rank %d)", e.Via)
	}
	return s
}
