package state

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
)

// fill sets every field of a message to a nonzero value.
func fill(m protoreflect.Message, depth int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch {
		case f.IsMap():
			m.Mutable(f).Map().Set(protoreflect.ValueOfString("k").MapKey(), protoreflect.ValueOfString("v"))
		case f.IsList() && f.Message() != nil:
			if depth > 0 {
				fill(m.Mutable(f).List().AppendMutable().Message(), depth-1)
			}
		case f.IsList():
			m.Mutable(f).List().Append(something(f))
		case f.Message() != nil:
			if depth > 0 {
				fill(m.Mutable(f).Message(), depth-1)
			}
		default:
			m.Set(f, something(f))
		}
	}
}

func something(f protoreflect.FieldDescriptor) protoreflect.Value {
	switch f.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(true)
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(1)
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(3)
	case protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(4)
	case protoreflect.Uint32Kind:
		return protoreflect.ValueOfUint32(5)
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return protoreflect.ValueOfUint64(6)
	case protoreflect.DoubleKind:
		return protoreflect.ValueOfFloat64(0.5)
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte("b"))
	}
	return protoreflect.ValueOfString("s")
}

// TestCopyFunctionsCopyEveryField fails if a field is added to a record type but not to its copy
// function.
func TestCopyFunctionsCopyEveryField(t *testing.T) {
	job, attempt, task, node := &pb.Job{}, &pb.Attempt{}, &pb.Task{}, &pb.Node{}
	page, account, device, reservation := &pb.DeviceAccount{}, &pb.NodeAccount{}, &pb.Device{}, &pb.Reservation{}
	checkpoint, artifact, version := &pb.Checkpoint{}, &pb.Artifact{}, &pb.ArtifactVersion{}
	serving, replica := &pb.ServiceStatus{}, &pb.ReplicaStatus{}
	for _, m := range []proto.Message{serving, replica, job, attempt, task, node, page, account, device, reservation, checkpoint, artifact, version} {
		fill(m.ProtoReflect(), 3)
	}
	gone := markDeviceGone(device, "gone")
	gone.Health, gone.Reason = device.Health, device.Reason
	for _, c := range []struct{ got, want proto.Message }{
		{CopyJob(job), job}, {CopyAttempt(attempt), attempt}, {CopyTask(task), task}, {CopyNode(node), node},
		{copyDeviceAccount(page), page}, {copyAccount(account), account}, {gone, device}, {CopyReservation(reservation), reservation},
		{CopyCheckpoint(checkpoint), checkpoint}, {CopyArtifact(artifact), artifact}, {CopyArtifactVersion(version), version},
		{CopyServiceStatus(serving), serving}, {CopyReplicaStatus(replica), replica},
	} {
		if !proto.Equal(c.got, c.want) {
			t.Errorf("%T: the copy is %v of %v", c.want, c.got, c.want)
		}
	}
}
