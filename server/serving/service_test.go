package serving_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"

	pb "llmos/proto/llmos/v1"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the expected parts of testdata")

// TestServiceReconcilerMatchesScenarioFiles runs the scenarios in testdata/*.txt. Each block has
// commands, a line "----", and the expected decisions up to an empty line. See do for the commands.
func TestServiceReconcilerMatchesScenarioFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/*.txt) found no scenario files (error: %v), want at least one", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) { runScenarioFile(t, file) })
	}
}

func runScenarioFile(t *testing.T, file string) {
	source, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var w *serviceSim
	var out strings.Builder
	lines := strings.Split(strings.TrimRight(string(source), "\n"), "\n")
	for i := 0; i < len(lines); {
		if lines[i] == "" || strings.HasPrefix(lines[i], "#") {
			out.WriteString(lines[i] + "\n")
			i++
			continue
		}
		for ; i < len(lines) && lines[i] != "----" && lines[i] != ""; i++ {
			out.WriteString(lines[i] + "\n")
			w = runScenarioCommand(t, w, lines[i])
		}
		got := ""
		for _, line := range w.events {
			got += line + "\n"
		}
		w.events = nil
		want := ""
		for i++; i < len(lines) && lines[i] != ""; i++ {
			want += lines[i] + "\n"
		}
		if got != want && !*rewrite {
			t.Errorf("output of scenario %s before line %d:\ngot:\n%swant:\n%s", file, i+1, got, want)
		}
		out.WriteString("----\n" + got)
	}
	if *rewrite {
		if err := os.WriteFile(file, []byte(out.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// runScenarioCommand runs one scenario command. The commands are:
//
//	service SPEC     create a service from this ServiceSpec, on 4 nodes that fit 2 replicas each
//	nodes N SLOTS    use N nodes that fit SLOTS replicas each
//	gateway ID       add a gateway
//	load N           send N requests per second in total
//	wait 10s         advance time
//	revise [start=5s] [crash=0s] [fails=0] [latency=200ms]
//	                 add a revision whose replicas have this behavior
//	mute REPLICA     make the gateways report the replica as unresponsive
//	crash REPLICA    crash the replica
//	silence NODE     make the node unreachable
//	answers NODE     make the node reachable again
//	lead             change the leader
//	why              print the explanation of the service's state
func runScenarioCommand(t *testing.T, w *serviceSim, line string) *serviceSim {
	t.Helper()
	verb, rest, _ := strings.Cut(line, " ")
	switch verb {
	case "service":
		spec := &pb.ServiceSpec{}
		if err := prototext.Unmarshal([]byte(rest), spec); err != nil {
			t.Fatalf("parsing the service spec in scenario line %q failed: %v", line, err)
		}
		return newServiceSim(spec, 4, 2, 1)
	case "nodes":
		if _, err := fmt.Sscan(rest, &w.nodes, &w.slots); err != nil {
			t.Fatalf("parsing the node and slot counts in scenario line %q failed: %v", line, err)
		}
	case "gateway":
		w.gatewayByID(rest)
	case "load":
		w.rate = float64(mustParseInt(t, rest))
	case "wait":
		w.advanceTime(mustParseDuration(t, rest))
	case "revise":
		w.addRevision(parseReplicaBehavior(t, rest))
	case "mute":
		w.gateways[0].replicaTraffic(rest).Mute = true
	case "crash":
		w.finishReplica(w.replicaByID(rest), pb.JobState_JOB_STATE_FAILED, "exit code 1")
	case "silence":
		w.silent[mustParseInt(t, rest)] = w.now
		w.changed = true
	case "answers":
		delete(w.silent, mustParseInt(t, rest))
		w.changed = true
	case "lead":
		w.changeLeader()
	case "why":
		w.logExplanation()
	default:
		t.Fatalf("scenario line %q has an unknown command", line)
	}
	return w
}

func parseReplicaBehavior(t *testing.T, words string) replicaBehavior {
	m := replicaBehavior{start: 5 * time.Second, latency: 200 * time.Millisecond}
	for _, word := range strings.Fields(words) {
		switch key, value, _ := strings.Cut(word, "="); key {
		case "start":
			m.start = mustParseDuration(t, value)
		case "crash":
			m.crash = mustParseDuration(t, value)
		case "latency":
			m.latency = mustParseDuration(t, value)
		case "fails":
			m.fails = float64(mustParseInt(t, value)) / 100
		default:
			t.Fatalf("the revise command has the unknown option %q, want start, crash, fails or latency", word)
		}
	}
	return m
}

func mustParseInt(t *testing.T, s string) int {
	t.Helper()
	n, err := strconv.Atoi(s)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func mustParseDuration(t *testing.T, s string) time.Duration {
	t.Helper()
	d, err := time.ParseDuration(s)
	if err != nil {
		t.Fatal(err)
	}
	return d
}
