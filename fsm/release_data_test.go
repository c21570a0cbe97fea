package fsm

import (
	"bytes"
	"encoding/binary"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	pb "llmos/proto/llmos/v1"
)

var storeRelease = flag.String("store-release", "", "write this commit's logs, snapshots and schema to `DIRECTORY`")

// releaseScenarios lists, for each state version, the scenarios in testdata that
// TestGenerateCompatibilityTestdataForRelease records.
var releaseScenarios = map[uint32][]string{
	// These scenarios use every command that state version 6 added.
	6: {"access", "across", "artifact", "blocked", "change", "checkpoint", "give", "indices",
		"pause", "remark", "results", "room", "secret", "slow", "spares", "totals"},
	// State version 7 reworded the text in all kinds of records, so its list also has the
	// scenarios about older commands.
	7: {"access", "array", "artifact", "auxiliary", "blocked", "change", "checkpoint", "cron",
		"departure", "depend", "disk", "evict", "gang", "give", "keepers", "last_replicated", "lost",
		"modelsize", "node", "pause", "pipeline", "queue", "repair", "reserve", "resume_failure",
		"revise", "revision", "schedule", "secret", "seed", "service", "share", "slow", "spares",
		"stop", "store", "submit", "temporary", "token", "unified", "usage"},
}

// TestGenerateCompatibilityTestdataForRelease writes the test data of a release. Commit 16a3ba5
// wrote testdata/v6, and commit 0242e3b9 wrote testdata/v7. To write the data of a release, list
// its scenarios in releaseScenarios, copy this file into a checkout of the release and run there:
//
//	go test ./fsm -run TestGenerateCompatibilityTestdataForRelease -store-release /path/to/fsm/testdata/v7
//
// Then add the state version to TestNewRaftLogFieldsDeclareMinimumStateVersion.
//
// A log is a sequence of Entry messages, each preceded by its length as a big-endian uint32. A
// snapshot contains the state at the end of the log of the same name. released.binpb is the schema
// of Entry.
func TestGenerateCompatibilityTestdataForRelease(t *testing.T) {
	if *storeRelease == "" {
		t.Skip("-store-release is not set")
	}
	names := releaseScenarios[StateVersion]
	if len(names) == 0 {
		t.Fatalf("releaseScenarios[%d] is empty, want the scenarios to record", StateVersion)
	}
	write := func(name string, data []byte) {
		if err := os.WriteFile(filepath.Join(*storeRelease, name), data, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range names {
		k := newScenario(t)
		write(name+".log", recordScenario(k, fmt.Sprintf("testdata/%s.txt", name)))
		var snapshot bytes.Buffer
		if err := WriteSnapshot(&snapshot, k.fsm.State()); err != nil {
			t.Fatal(err)
		}
		write(name+".snapshot", snapshot.Bytes())
	}
	schema := &descriptorpb.FileDescriptorSet{}
	addWithImports(schema, new(pb.Entry).ProtoReflect().Descriptor().ParentFile())
	data, err := proto.Marshal(schema)
	if err != nil {
		t.Fatal(err)
	}
	write("released.binpb", data)
}

// recordScenario applies the commands of a scenario and returns them as a log. Each block of the
// scenario is followed by a VerifyHash entry.
func recordScenario(k *scenario, file string) (log []byte) {
	text, err := os.ReadFile(file)
	if err != nil {
		k.t.Fatal(err)
	}
	record := func(line string) {
		entry := &pb.Entry{TimeMs: k.timeMS}
		for part := range strings.SplitSeq(line, " & ") {
			w := parseScriptLine(part)
			entry.Commands = append(entry.Commands, commandBuilders[w.verb](k, w))
		}
		data, err := proto.MarshalOptions{Deterministic: true}.Marshal(entry)
		if err != nil {
			k.t.Fatal(err)
		}
		log = append(binary.BigEndian.AppendUint32(log, uint32(len(data))), data...)
		k.applyCommands(entry.Commands)
	}
	for block := range strings.SplitSeq(string(text), "\n\n") {
		lines, _, ok := strings.Cut(block, "\n----")
		if !ok {
			continue
		}
		for line := range strings.SplitSeq(lines, "\n") {
			if verb, _, _ := strings.Cut(line, " "); verb == "at" {
				k.runLine(line)
			} else if commandBuilders[verb] != nil && queries[verb] == nil {
				record(line)
			}
		}
		record(fmt.Sprintf("verify %d", k.index))
	}
	return log
}

// addWithImports adds a proto file and everything that it imports to set.
func addWithImports(set *descriptorpb.FileDescriptorSet, file protoreflect.FileDescriptor) {
	if slices.ContainsFunc(set.File, func(f *descriptorpb.FileDescriptorProto) bool { return f.GetName() == file.Path() }) {
		return
	}
	for i := range file.Imports().Len() {
		addWithImports(set, file.Imports().Get(i))
	}
	set.File = append(set.File, protodesc.ToFileDescriptorProto(file))
}
