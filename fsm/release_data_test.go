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
	"pgregory.net/rapid"

	"llmos/fsm/state"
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
	// State version 8 stores end reasons, job numbers and waiting times, so its list also has the
	// scenarios about older commands.
	8: {"access", "adapter_names", "array", "artifact", "artifact_names", "blocked", "build_inputs",
		"change", "checkpoint", "checkpoint_tree", "content_key", "control_key", "cron",
		"default_outputs", "departure", "depend", "evict", "gang", "gpu_usage", "hooks", "idle_gpus",
		"job_control", "last_replicated", "lost", "multi_team", "node", "node_queues", "notify",
		"pause", "pipeline", "pool", "queue", "resume_failure", "revise", "revision", "service",
		"spares", "stop", "store", "submit", "sweep", "temporary", "token", "usage"},
	// State version 9 changed admission, billing, pruning and the removal of nodes, so its list also
	// has the scenarios about older commands.
	9: {"access", "array", "artifact", "artifact_names", "change", "checkpoint", "checkpoint_tree",
		"cron", "default_outputs", "departure", "depend", "evict", "gang", "give", "gpu_usage",
		"hook_limit", "hooks", "job_control", "keeper_ranks", "keepers", "last_replicated", "lost",
		"named_prunes", "node", "notify", "notify_indirect", "pipeline", "pool", "queue", "repair",
		"results", "resume_failure", "revise", "revision", "schedule", "secret", "service", "spares",
		"stop", "store", "submit", "sweep", "temporary", "usage"},
	// State version 10 changed saves, hooks, outputs and the removal of nodes, so its list also has the
	// scenarios about older commands.
	10: {"access", "array", "array_output", "array_rerun", "artifact", "artifact_names", "change",
		"checkpoint", "checkpoint_tree", "cron", "delete_jobs", "depend", "evict", "gang", "give",
		"hook_evidence", "hook_limit", "hook_outage", "hook_user_hold", "hooks", "keeper_ranks",
		"last_replicated", "lost", "node", "notify", "notify_wheels", "personal_key", "pipeline", "pool",
		"pool_logs", "queue", "repair", "restored_saves", "results", "revision", "service", "sites",
		"stop", "store", "submit", "sweep", "temporary", "usage", "volume"},
}

// releaseRandomLogs lists, for each state version, the generators from which
// TestGenerateCompatibilityTestdataForRelease records a random log.
var releaseRandomLogs = map[uint32][]randomLog{
	8: {
		{"random_weights", drawRunCommand, []string{"new weights", "evaluates"}},
		{"random_rejected_weights", drawRunCommand, []string{"rejected weights", "replica ended"}},
	},
	9: {
		{"random_weights", drawRunCommand, []string{"new weights", "evaluates"}},
		{"random_rejected_weights", drawRunCommand, []string{"rejected weights", "replica ended"}},
		{"random_rejected_inner_job", drawPipelineCommand, []string{"unblocked", "rejected inner job"}},
		{"random_revoked_key", drawPipelineCommand, []string{"ready", "revoked key"}},
	},
	10: {
		{"random_weights", drawRunCommand, []string{"new weights", "evaluates"}},
		{"random_rejected_weights", drawRunCommand, []string{"rejected weights", "replica ended"}},
		{"random_rejected_inner_job", drawPipelineCommand, []string{"unblocked", "rejected inner job"}},
		{"random_revoked_key", drawPipelineCommand, []string{"ready", "revoked key"}},
	},
}

// randomLog describes a log of generated commands.
type randomLog struct {
	name       string
	draw       func(*rapid.T, *state.State) *pb.Command
	situations []string // situations of countJobSituations that the log must reach
}

// TestGenerateCompatibilityTestdataForRelease writes the test data of a release to testdata/vN,
// where N is the release's state version. List the release's scenarios in releaseScenarios. Copy
// this file, and each scenario that the release lacks, into a checkout of the release. Run there:
//
//	go test ./fsm -run TestGenerateCompatibilityTestdataForRelease -store-release /path/to/fsm/testdata/vN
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
	writeLog := func(name string, r *logRecorder) {
		write(name+".log", r.log)
		var snapshot bytes.Buffer
		if err := WriteSnapshot(&snapshot, r.fsm.State()); err != nil {
			t.Fatal(err)
		}
		write(name+".snapshot", snapshot.Bytes())
	}
	for _, name := range names {
		writeLog(name, recordScenario(t, fmt.Sprintf("testdata/%s.txt", name)))
	}
	for _, l := range releaseRandomLogs[StateVersion] {
		writeLog(l.name, recordRandomLog(t, l))
	}
	schema := &descriptorpb.FileDescriptorSet{}
	addWithImports(schema, new(pb.Entry).ProtoReflect().Descriptor().ParentFile())
	data, err := proto.Marshal(schema)
	if err != nil {
		t.Fatal(err)
	}
	write("released.binpb", data)
}

// logRecorder applies entries and appends them to a log.
type logRecorder struct {
	*scenario
	log []byte
}

func (r *logRecorder) record(commands ...*pb.Command) {
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(&pb.Entry{TimeMs: r.timeMS, Commands: commands})
	if err != nil {
		r.t.Fatal(err)
	}
	r.log = binary.BigEndian.AppendUint32(r.log, uint32(len(data)))
	r.log = append(r.log, data...)
	r.applyCommands(commands)
}

func (r *logRecorder) recordLine(line string) {
	var commands []*pb.Command
	for part := range strings.SplitSeq(line, " & ") {
		w := parseScriptLine(part)
		commands = append(commands, commandBuilders[w.verb](r.scenario, w))
	}
	r.record(commands...)
}

func (r *logRecorder) recordHash() { r.recordLine(fmt.Sprintf("verify %d", r.index)) }

// recordScenario records the commands of a scenario. Each block of the scenario is followed by a
// VerifyHash entry.
func recordScenario(t *testing.T, file string) *logRecorder {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	r := &logRecorder{scenario: newScenario(t)}
	for block := range strings.SplitSeq(string(text), "\n\n") {
		lines, _, ok := strings.Cut(block, "\n----")
		if !ok {
			continue
		}
		for line := range strings.SplitSeq(lines, "\n") {
			if verb, _, _ := strings.Cut(line, " "); verb == "at" {
				r.runLine(line)
			} else if commandBuilders[verb] != nil && queries[verb] == nil {
				r.recordLine(line)
			}
		}
		r.recordHash()
	}
	return r
}

// recordRandomLog tries seeds until a log reaches all situations of l. Every fifth command is
// followed by a VerifyHash entry.
func recordRandomLog(t *testing.T, l randomLog) *logRecorder {
	const commands = 150
	for seed := range 1000 {
		r := &logRecorder{scenario: newScenario(t)}
		next := rapid.Custom(func(t *rapid.T) *pb.Command {
			rapid.Bool().Draw(t, "unused") // a generator must draw at least one value
			return l.draw(t, r.fsm.State())
		})
		seen := map[string]int{}
		for i := 1; i <= commands; i++ {
			r.timeMS += 1000
			r.record(next.Example(seed*commands + i))
			if i%5 == 0 {
				r.recordHash()
			}
			for j := range r.fsm.State().Jobs() {
				countJobSituations(seen, r.fsm.State(), j)
			}
		}
		if !slices.ContainsFunc(l.situations, func(what string) bool { return seen[what] == 0 }) {
			return r
		}
	}
	t.Fatalf("no random log reached the situations %q", l.situations)
	return nil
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
