// Package sessionmsg keeps the messages between servers and agents below the gRPC size limit.
//
// A node can have any number of tasks, so a message that lists them has no natural bound. A message
// over the limit would end the session, and again after every reconnect.
package sessionmsg

import (
	"cmp"
	"iter"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
)

// partBytes is the target size of the lists in one part. Parts are small, so that the receiver hears
// from its peer regularly on a slow link.
const partBytes = 2 << 20

// listItemOverhead is an upper bound on the tag and the length prefix of a list item.
const listItemOverhead = 8

// chunks splits list into runs of at most partBytes. A larger item gets a run of its own.
func chunks[T proto.Message](list []T) iter.Seq[[]T] {
	return func(yield func([]T) bool) {
		start, size := 0, 0
		for i, item := range list {
			n := proto.Size(item) + listItemOverhead
			if size+n > partBytes && i > start {
				if !yield(list[start:i]) {
					return
				}
				start, size = i, 0
			}
			size += n
		}
		if start < len(list) {
			yield(list[start:])
		}
	}
}

// without returns a shallow copy of m that lacks the named fields.
func without[T proto.Message](m T, names ...protoreflect.Name) T {
	from := m.ProtoReflect()
	to := from.New()
	from.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		to.Set(field, value)
		return true
	})
	for _, name := range names {
		to.Clear(to.Descriptor().Fields().ByName(name))
	}
	return to.Interface().(T)
}

// SplitDesired splits a large d into parts that a DesiredJoiner reassembles. It does not modify d.
func SplitDesired(d *pb.Desired) (parts []*pb.Desired) {
	if proto.Size(d) <= partBytes {
		return []*pb.Desired{d}
	}
	for run := range chunks(d.Assignments) {
		parts = append(parts, &pb.Desired{Assignments: run, Continues: true})
	}
	for run := range chunks(d.Holdings.GetHoldings()) {
		parts = append(parts, &pb.Desired{Holdings: &pb.Holdings{Holdings: run}, Continues: true})
	}
	last := without(d, "assignments", "holdings")
	if d.Holdings != nil {
		last.Holdings = without(d.Holdings, "holdings") // an empty list differs from no list
	}
	return append(parts, last)
}

// DesiredJoiner reassembles the desired states of one session. The zero value is ready to use.
type DesiredJoiner struct {
	assignments []*pb.Assignment
	holdings    []*pb.Holding
	latest      *pb.Holdings // the latest complete list
}

// Add returns the complete desired state if d is its last or only part, and nil otherwise. The
// holdings of the result are never partial. Add may modify d.
func (j *DesiredJoiner) Add(d *pb.Desired) *pb.Desired {
	if d.GetContinues() {
		j.assignments, j.holdings = append(j.assignments, d.Assignments...), append(j.holdings, d.Holdings.GetHoldings()...)
		return nil
	}
	if len(j.assignments) > 0 {
		d.Assignments = append(j.assignments, d.Assignments...)
	}
	if len(j.holdings) > 0 {
		d.Holdings = cmp.Or(d.Holdings, &pb.Holdings{})
		d.Holdings.Holdings = append(j.holdings, d.Holdings.Holdings...)
	}
	j.assignments = nil
	j.holdings = nil
	switch {
	case !d.Holdings.GetPartial():
	case j.latest == nil:
		d.Holdings = nil // an incomplete list would make the agent delete content
	default:
		d.Holdings = applyPartialHoldings(j.latest, d.Holdings)
	}
	j.latest = cmp.Or(d.Holdings, j.latest)
	return d
}
