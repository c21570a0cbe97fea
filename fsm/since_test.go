package fsm

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/releases"
)

// TestNewRaftLogFieldsDeclareMinimumStateVersion compares the schema of log entries with the schema
// of each release. A released field must not change, and any other field must declare a later state
// version.
func TestNewRaftLogFieldsDeclareMinimumStateVersion(t *testing.T) {
	for _, version := range releases.StateVersions() {
		t.Run(fmt.Sprintf("v%d", version), func(t *testing.T) { compareWithReleasedSchema(t, version) })
	}
}

func compareWithReleasedSchema(t *testing.T, version uint32) {
	data, err := os.ReadFile(fmt.Sprintf("testdata/v%d/released.binpb", version))
	if err != nil {
		t.Fatal(err)
	}
	set := &descriptorpb.FileDescriptorSet{}
	if err := proto.Unmarshal(data, set); err != nil {
		t.Fatal(err)
	}
	files, err := protodesc.NewFiles(set)
	if err != nil {
		t.Fatal(err)
	}
	released := reachableFields(t, files, "llmos.v1.Entry", version)
	now := reachableFields(t, protoregistry.GlobalFiles, "llmos.v1.Entry", version)
	for name, was := range released {
		if is, ok := now[name]; !ok || is.Number() != was.Number() || is.Kind() != was.Kind() || is.Cardinality() != was.Cardinality() {
			t.Errorf("released field %s was removed or changed, want field number %d, kind %s and the released cardinality",
				name, was.Number(), was.Kind())
		}
	}
	for name, fd := range now {
		brought := compat.FieldStateVersion(fd)
		if was, old := released[name]; old && brought != compat.FieldStateVersion(was) {
			t.Errorf("released field %s is marked (since) = %d, want the released value %d", name, brought, compat.FieldStateVersion(was))
		} else if !old && (brought <= version || brought > StateVersion) {
			t.Errorf("%s is not in the release of state version %d: mark it [(since) = N] in the proto file, with N above %[2]d and at most StateVersion (%d)",
				name, version, StateVersion)
		}
	}
}

// reachableFields lists every field that a message can hold, at any depth, by its full name. It
// does not descend into fields that are newer than version.
func reachableFields(t *testing.T, files interface {
	FindDescriptorByName(protoreflect.FullName) (protoreflect.Descriptor, error)
}, root protoreflect.FullName, version uint32) map[string]protoreflect.FieldDescriptor {
	t.Helper()
	found, err := files.FindDescriptorByName(root)
	if err != nil {
		t.Fatal(err)
	}
	out, seen := map[string]protoreflect.FieldDescriptor{}, map[protoreflect.FullName]bool{}
	var visit func(protoreflect.MessageDescriptor)
	visit = func(m protoreflect.MessageDescriptor) {
		if m == nil || seen[m.FullName()] {
			return
		}
		seen[m.FullName()] = true
		for i := range m.Fields().Len() {
			fd := m.Fields().Get(i)
			if compat.FieldStateVersion(fd) <= version { // all fields nested in a new field are also new
				visit(fd.Message())
			}
			out[string(fd.FullName())] = fd
		}
	}
	visit(found.(protoreflect.MessageDescriptor))
	return out
}

func TestFieldsNewerThanStateVersionAreDetectedAndRemoved(t *testing.T) {
	raise := &pb.Command{Op: &pb.Command_RaiseVersion{RaiseVersion: &pb.RaiseVersion{Version: 7}}}
	entry := &pb.Entry{Commands: []*pb.Command{{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: "a-1"}}}, raise}}
	if name, brought := compat.FindNewerField(entry, 6); name != "" || brought != 0 {
		t.Errorf("FindNewerField(entry, 6) = %q, %d, want no field", name, brought)
	}
	if name, brought := compat.FindNewerField(entry, 5); name != "commands.raise_version" || brought != 6 {
		t.Errorf("FindNewerField(entry, 5) = %q, %d, want \"commands.raise_version\", 6", name, brought)
	}
	compat.ClearNewerFields(entry, 5)
	if entry.Commands[0].GetStopJob().GetJobId() != "a-1" || entry.Commands[1].Op != nil {
		t.Errorf("ClearNewerFields(entry, 5) left %v, want the StopJob command kept and the second command emptied", entry)
	}
}

// TestNodeAtVersion10KeepsNestedFieldsOfNewerAgent covers a report that a leader of release 0.10.0 has relayed. That
// release drops the unknown fields of the node itself, and stores those of nested messages.
func TestNodeAtVersion10KeepsNestedFieldsOfNewerAgent(t *testing.T) {
	k := newScenario(t)
	k.runLine("init c-1 version=10")
	node := &pb.Node{Id: "n-1", Name: "a", Addr: "a:1", BootId: "boot", CpuMilli: 1000, MemoryBytes: 1 << 30, PortMin: 1, PortMax: 9}
	node.OnlyDiskFull = true
	node.Sandbox = &pb.NodeSandbox{TrustedQueues: []string{"red"}}
	node.LocalData = &pb.LocalData{MissingDiskBytes: 1, SpareDiskBytes: 2, MergedIndex: 3, DeletedFiles: []*pb.DeletedFiles{{TaskId: "a"}}}
	k.applyCommands([]*pb.Command{{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: proto.CloneOf(node)}}}})
	stored := k.fsm.State().Node("n-1")
	if stored.GetOnlyDiskFull() || !proto.Equal(stored.GetSandbox(), node.Sandbox) || !proto.Equal(stored.GetLocalData(), node.LocalData) {
		t.Errorf("the stored node is %v, want the reported sandbox and local data without only_disk_full", stored)
	}
	if events := k.runLine("events"); strings.Contains(events, "deleted") {
		t.Errorf("the events are %q, want no deletion before state version 11", events)
	}
}
