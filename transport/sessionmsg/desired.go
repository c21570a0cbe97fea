// Package sessionmsg keeps the messages between servers and agents below the gRPC size limit.
//
// A node can have any number of tasks, so a message that lists them has no natural bound. A message
// over the limit would end the session, and again after every reconnect.
package sessionmsg

import (
	"cmp"
	"errors"
	"iter"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// partBytes is the target size of the lists in one part. Parts are small, so that the receiver hears
// from its peer regularly on a slow link.
const partBytes = 2 << 20

// listItemOverhead is an upper bound on the tag and the length prefix of a list item.
const listItemOverhead = 8

// ErrTooLarge means that a desired state cannot be sent to an agent that does not accept parts.
var ErrTooLarge = errors.New("the node's desired state is too large for its agent's release; upgrade llmos on the node")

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

// DesiredSplitter splits the desired states of one session into messages that the agent accepts.
type DesiredSplitter struct {
	hello *pb.Hello
	used  bool // a desired state was sent, so the hello no longer lists all of the agent's tasks
}

// NewDesiredSplitter returns a splitter for the session that began with hello.
func NewDesiredSplitter(hello *pb.Hello) *DesiredSplitter { return &DesiredSplitter{hello: hello} }

// Split returns the messages to send instead of d, or nil if d can be sent as it is. It does not
// modify d. After an error, the caller must end the session.
func (s *DesiredSplitter) Split(d *pb.Desired) ([]*pb.Desired, error) {
	isFirst := !s.used
	s.used = true
	switch size := proto.Size(d); {
	case s.hello.GetAcceptsDesiredParts() && size > partBytes:
		return splitIntoParts(d), nil
	case size+listItemOverhead <= transport.MaxMessageBytes:
		return nil, nil
	case d.Full && !isFirst:
		return nil, ErrTooLarge // the next session's hello lists the tasks
	}
	return s.splitIntoUpdates(d)
}

// splitIntoParts splits d into parts that a DesiredJoiner reassembles.
func splitIntoParts(d *pb.Desired) (parts []*pb.Desired) {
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

// splitIntoUpdates splits d into independent messages for an agent that applies each at once.
//
// Such an agent stops the tasks that a full state omits. The first message therefore lists the
// tasks of the hello, without the fields that are needed only to start a task. Incremental updates
// then deliver all assignments. Holdings cannot be split, because the agent deletes unlisted
// content. If they do not fit, they are left out, and the agent keeps what it has.
func (s *DesiredSplitter) splitIntoUpdates(d *pb.Desired) ([]*pb.Desired, error) {
	first := without(d, "assignments")
	if d.Full {
		onAgent := map[string]bool{}
		for _, r := range s.hello.GetTasks() {
			onAgent[r.TaskId] = true
		}
		for _, a := range d.Assignments {
			if onAgent[a.GetTask().GetId()] {
				short := without(a, "peers", "inputs")
				if a.Role != nil {
					short.Role = without(a.Role, "command", "args", "env", "inputs")
				}
				first.Assignments = append(first.Assignments, short)
			}
		}
	}
	if proto.Size(first)+listItemOverhead > transport.MaxMessageBytes {
		first.Holdings = nil
	}
	if proto.Size(first)+listItemOverhead > transport.MaxMessageBytes {
		return nil, ErrTooLarge
	}
	updates := []*pb.Desired{first}
	for run := range chunks(d.Assignments) {
		updates = append(updates, &pb.Desired{Index: d.Index, Assignments: run})
	}
	return updates, nil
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
