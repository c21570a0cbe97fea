package collective

import (
	"context"
	"fmt"
	"slices"

	"llmos/transport/codec/gradient"
)

// Vector supplies this member's input to an Exchange and receives the result. The methods are
// called concurrently for disjoint ranges of elements.
type Vector interface {
	// Load returns len(scratch) input elements starting at index from. Load may use scratch for the
	// result. The caller does not modify the result, and loads each element at most once per
	// exchange.
	Load(scratch []float32, from int) []float32
	// Target returns the memory that receives n result elements starting at index from. The input
	// for those elements has already been consumed.
	Target(from, n int) []float32
	// Done is called after the memory returned by Target has been filled.
	Done(from, n int)
}

// sliceVector is a Vector whose result overwrites the input in place.
type sliceVector []float32

func (v sliceVector) Load(scratch []float32, from int) []float32 { return v[from : from+len(scratch)] }
func (v sliceVector) Target(from, n int) []float32               { return v[from : from+n] }
func (v sliceVector) Done(int, int)                              {}

// Exchange describes a collective over float32 values. Setting only Reduce gives a reduce-scatter,
// setting only Spread gives an all-gather, and setting both gives an all-reduce.
type Exchange struct {
	Vector Vector
	Length int  // number of elements
	Reduce bool // each element's owner sums the contributions of all members
	Spread bool // each owner sends its elements to all members

	// If Single is set, only rank Root contributes, which makes the exchange a broadcast.
	Single bool
	Root   int

	// Owned is the number of elements that each rank owns, indexed by rank. The slices are
	// consecutive, in rank order. Proxied ranks must own no elements. Nil divides the elements
	// equally among the members.
	Owned []int

	// Codec is the wire encoding. A lossy codec stores its encoding error in Residual, which has
	// Length elements, for the next exchange of the same vector. If Residual is nil, the error is
	// discarded.
	Codec    gradient.Codec
	Residual []float32
}

// validate returns an error if e is not a valid exchange for g.
func (e Exchange) validate(g *Group) error {
	switch {
	case e.Length < 0 || e.Length > ElementsMax:
		return fmt.Errorf("invalid vector length %d: must be from 0 to %d", e.Length, ElementsMax)
	case e.Residual != nil && len(e.Residual) != e.Length:
		return fmt.Errorf("the residual has %d elements, but the vector has %d", len(e.Residual), e.Length)
	case !e.Codec.Valid():
		return fmt.Errorf("unknown gradient %s", e.Codec)
	}
	if e.Owned == nil {
		return nil
	}
	total := 0
	for rank, n := range e.Owned {
		if n < 0 || n > e.Length || rank >= g.cfg.World || (n > 0 && rank != g.cfg.Rank && g.peers[rank] == nil) {
			return fmt.Errorf("rank %d cannot own %d elements", rank, n)
		}
		total += n
	}
	if total != e.Length || len(e.Owned) != g.cfg.World {
		return fmt.Errorf("the partition has %d ranks and %d elements, expected %d ranks and %d elements", len(e.Owned), total, g.cfg.World, e.Length)
	}
	return nil
}

// operation returns the operation code for the frames of this exchange.
func (e Exchange) operation() operation {
	switch {
	case e.Single:
		return opBroadcast
	case e.Reduce && e.Spread:
		return opAllReduce
	case e.Reduce:
		return opReduceScatter
	default:
		return opAllGatherFloats
	}
}

// Exchange runs the collective x. All members must pass the same parameters, except for Vector and
// Residual.
func (g *Group) Exchange(ctx context.Context, x Exchange) error {
	if err := x.validate(g); err != nil {
		return err
	}
	if x.Single && !slices.Contains(g.Members(), x.Root) {
		return fmt.Errorf("invalid %s root rank %d: must be one of %v", opBroadcast, x.Root, g.Members())
	}
	return g.runExchange(ctx, x)
}

// slicesByRank returns the range of elements that each rank owns.
func (e Exchange) slicesByRank(members []int, world int) []elementRange {
	out := make([]elementRange, world)
	from := 0
	for i, rank := range members {
		if e.Owned == nil {
			out[rank] = rankSlice(e.Length, len(members), i)
			continue
		}
		out[rank] = elementRange{from, from + e.Owned[rank]}
		from += e.Owned[rank]
	}
	return out
}
