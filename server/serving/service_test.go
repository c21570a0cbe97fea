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

// TestServiceReconcilerMatchesScenarioFiles runs the scenarios in testdata/*.txt. Each block has commands, a line
// "----", and the expected decisions up to an empty line. See do for the commands.
func TestServiceReconcilerMatchesScenarioFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no conversations: %v", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) { converse(t, file) })
	}
}

func converse(t *testing.T, file string) {
	source, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var w *world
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
			w = do(t, w, lines[i])
		}
		got := ""
		for _, line := range w.told {
			got += line + "\n"
		}
		w.told = nil
		want := ""
		for i++; i < len(lines) && lines[i] != ""; i++ {
			want += lines[i] + "\n"
		}
		if got != want && !*rewrite {
			t.Errorf("%s, before line %d:\ngot:\n%swant:\n%s", file, i+1, got, want)
		}
		out.WriteString("----\n" + got)
	}
	if *rewrite {
		if err := os.WriteFile(file, []byte(out.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// do runs one scenario command. The commands are:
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
func do(t *testing.T, w *world, line string) *world {
	t.Helper()
	verb, rest, _ := strings.Cut(line, " ")
	switch verb {
	case "service":
		spec := &pb.ServiceSpec{}
		if err := prototext.Unmarshal([]byte(rest), spec); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		return newWorld(spec, 4, 2, 1)
	case "nodes":
		if _, err := fmt.Sscan(rest, &w.nodes, &w.slots); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
	case "gateway":
		w.door(rest)
	case "load":
		w.rate = float64(integer(t, rest))
	case "wait":
		w.pass(span(t, rest))
	case "revise":
		w.revise(temperOf(t, rest))
	case "mute":
		w.gateways[0].of(rest).Mute = true
	case "crash":
		w.end(w.find(rest), pb.JobState_JOB_STATE_FAILED, "exit code 1")
	case "silence":
		w.silent[integer(t, rest)] = w.now
		w.changed = true
	case "answers":
		delete(w.silent, integer(t, rest))
		w.changed = true
	case "lead":
		w.lead()
	case "why":
		w.why()
	default:
		t.Fatalf("unknown command %q", line)
	}
	return w
}

func temperOf(t *testing.T, words string) temper {
	m := temper{start: 5 * time.Second, latency: 200 * time.Millisecond}
	for _, word := range strings.Fields(words) {
		switch key, value, _ := strings.Cut(word, "="); key {
		case "start":
			m.start = span(t, value)
		case "crash":
			m.crash = span(t, value)
		case "latency":
			m.latency = span(t, value)
		case "fails":
			m.fails = float64(integer(t, value)) / 100
		default:
			t.Fatalf("unknown word %q", word)
		}
	}
	return m
}

func integer(t *testing.T, s string) int {
	t.Helper()
	n, err := strconv.Atoi(s)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func span(t *testing.T, s string) time.Duration {
	t.Helper()
	d, err := time.ParseDuration(s)
	if err != nil {
		t.Fatal(err)
	}
	return d
}
