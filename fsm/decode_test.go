package fsm

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func mustMarshal(t testing.TB, m proto.Message) []byte {
	t.Helper()
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func newJobRecord(id, name string) *pb.Job {
	return &pb.Job{Id: id, User: "u-1", SubmitIndex: 7, Spec: &pb.JobSpec{Name: name, Labels: map[string]string{"a": "1", "b": "2"}}}
}

func marshalJobRecord(t testing.TB, j *pb.Job) []byte {
	t.Helper()
	return mustMarshal(t, &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: j}})
}

func TestEqualJobSpecsShareMemoryAfterDecoding(t *testing.T) {
	var k specCache
	read := func(id, name string) *pb.JobSpec {
		rec, err := k.decodeRecord(marshalJobRecord(t, newJobRecord(id, name)))
		if err != nil {
			t.Fatal(err)
		}
		return rec.GetJob().GetSpec()
	}
	a, b, other := read("a-1", "a"), read("a-2", "a"), read("b-1", "b")
	if a != b || a == other || other.GetName() != "b" {
		t.Errorf("decoded specs have the addresses %p, %p and %p, want the two equal specs to share one address and the third to differ",
			a, b, other)
	}
}

// FuzzDecode checks that decodeRecord returns the same result as proto.Unmarshal for any input,
// whether or not the job spec is cached.
func FuzzDecode(f *testing.F) {
	whole := marshalJobRecord(f, newJobRecord("a-1", "a"))
	queue := mustMarshal(f, &pb.SnapshotRecord{Record: &pb.SnapshotRecord_Queue{Queue: &pb.Queue{Name: "q"}}})
	twoSpecs := protowire.AppendBytes(protowire.AppendTag(nil, jobFieldNumber, protowire.BytesType),
		slices.Concat(mustMarshal(f, newJobRecord("a-1", "a")), mustMarshal(f, &pb.Job{Spec: &pb.JobSpec{Priority: 3}})))
	for _, seed := range [][]byte{whole, queue, twoSpecs, slices.Concat(whole, queue), slices.Concat(queue, whole), slices.Concat(whole, whole),
		marshalJobRecord(f, &pb.Job{Id: "none"}), marshalJobRecord(f, &pb.Job{Spec: &pb.JobSpec{}})} {
		f.Add(seed)
	}
	for i := range whole {
		f.Add(whole[:i])
		f.Add(slices.Concat(whole[:i], []byte{^whole[i]}, whole[i+1:]))
	}
	f.Fuzz(func(t *testing.T, record []byte) {
		var k specCache
		want := &pb.SnapshotRecord{}
		refused := proto.Unmarshal(record, want)
		for range 2 {
			got, err := k.decodeRecord(record)
			if (err != nil) != (refused != nil) || err == nil && !proto.Equal(got, want) {
				t.Fatalf("decodeRecord() = %v, %v\nwant the result of proto.Unmarshal: %v, %v", got, err, want, refused)
			}
		}
	})
}
