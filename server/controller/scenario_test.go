package controller_test

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the expected parts of testdata")

// TestControllerMatchesScenarioFiles runs the scenarios in testdata/*.txt. Each block has commands,
// a line "----", and the expected effects up to an empty line. See runCommand for the commands. The
// scenarios use the real state machine, and all state invariants are checked after each command.
func TestControllerMatchesScenarioFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/*.txt) found no scenario files (error %v), want at least one", err)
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
	r := newTestController(t)
	var out strings.Builder
	lines := strings.Split(strings.TrimRight(string(source), "\n"), "\n")
	for i := 0; i < len(lines); {
		if lines[i] == "" || strings.HasPrefix(lines[i], "#") {
			out.WriteString(lines[i] + "\n")
			i++
			continue
		}
		got := ""
		for ; i < len(lines) && lines[i] != "----" && lines[i] != ""; i++ {
			out.WriteString(lines[i] + "\n")
			got += r.runCommand(lines[i])
			if err := state.CheckInvariants(r.log.State()); err != nil {
				t.Fatalf("%s:%d: CheckInvariants() = %v, want nil", file, i+1, err)
			}
		}
		want := ""
		for i++; i < len(lines) && lines[i] != ""; i++ {
			want += lines[i] + "\n"
		}
		if got != want && !*rewrite {
			t.Errorf("%s, before line %d: the controller's effects are:\n%swant:\n%s", file, i+1, got, want)
		}
		out.WriteString("----\n" + got)
	}
	if *rewrite {
		if err := os.WriteFile(file, []byte(out.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// runCommand runs one scenario command and returns its immediate effects as text. The commands are:
//
//	submit NAME [count=1] [cpu=1] [gpus=0] [lost=ms] [retries=n] [framework=n]
//	                submit a job, as the API would
//	stop JOB        stop a job
//	hello NODE/SESSION [cpu=8] [gpus=0] [name=NAME] [shared=no] [leaves=ms] [protocol=n] [TASK=STATE ...]
//	                open an agent session
//	report NODE/SESSION SEQ TASK=STATE ...
//	                report task states: FAILED exits with code 1, READY is prepared but not
//	                started (READY:IMAGE in a container), ANSWERS runs and passes probes
//	save|lost NODE/SESSION SEQ TASK@STEP ...
//	                report checkpoints as saved or as missing
//	imported ID RESULT   end the import of an image: RESULT is a digest, "down" or "missing"
//	close NODE/SESSION   close an agent session
//	heard NODE      record a heartbeat
//	commit          apply the in-flight proposals and deliver their outcomes
//	early           like commit, but deliver the outcomes before the new state
//	remove NODE     remove a node, as the API would
//	settle          commit until no proposal is in flight
//	refuse          fail the in-flight proposals without applying them
//	unknown         fail the in-flight proposals, but apply them
//	wait 5s         advance time
//	ticks 60s [NODE ...]
//	                advance time, run every due tick and commit its proposals, while the
//	                given nodes send heartbeats
//	lead            change the leader: a new controller with the same state and no sessions
//	show            print a summary of the state
//	explain JOB     print why the job is pending
//	place JOB       print the job's position in the queue, starting at 1
//	plan ...        dry-run a job, with the arguments of submit
//	forecast JOB    print a summary of the job's usage forecast for the next hour
//	log COMMAND     apply a Raft command in prototext: log drain_node{node_id:"n-a" drain{}}
//	traffic REPORT  send a gateway's traffic report in prototext and print the response
//	view SERVICE    print the service's traffic
//	progress NODE TASK STEP/STEPS [MiB of memory]
//	                report a task's progress
//	gpumeter NODE TASK START MEASURED IDLE
//	                report a task's GPU counters, as durations
func (r *testController) runCommand(line string) (output string) {
	words := strings.Fields(line)
	switch words[0] {
	case "submit":
		r.mustApply(submitCommand(r.t, words[1:]))
	case "stop":
		r.mustApply(stopCommand(words[1]))
	case "hello":
		r.openSession(words[1:])
	case "report":
		r.reportTaskStates(words[1:])
	case "save", "lost":
		r.reportCheckpoints(words[0] == "lost", words[1:])
	case "fetch":
		r.reportFetches(words[1:])
	case "imported":
		r.endImport(uint64(parseInt(r.t, words[1])), words[2])
	case "close":
		r.closeSession(words[1])
	case "heard":
		r.sendHeartbeat(words[1])
	case "commit":
		return r.completeProposals(outcomeApplied)
	case "settle":
		out := r.flushEffects()
		for range 20 {
			if len(r.inFlight) == 0 {
				return out
			}
			out += r.completeProposals(outcomeApplied)
		}
		r.t.Fatalf("proposals are still in flight after 20 commits, want none:\n%s", out)
	case "early":
		return r.completeProposals(outcomeEarly)
	case "remove":
		r.mustApply(&pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: words[1]}}})
	case "refuse":
		return r.completeProposals(outcomeRefused)
	case "unknown":
		return r.completeProposals(outcomeUnknown)
	case "wait":
		r.advanceClock(parseDuration(r.t, words[1]))
	case "ticks":
		return r.runTicks(parseDuration(r.t, words[1]), words[2:]...)
	case "lead":
		r.changeLeader()
	case "show":
		return formatState(r.log.State())
	case "traffic":
		return r.sendTrafficReport(strings.TrimPrefix(line, "traffic "))
	case "view":
		return formatServiceView(r.loop.ServiceView(words[1]))
	case "explain":
		x := r.loop.Explain(words[1])
		reason, remedy, details := x.GetReason(), x.GetRemedy(), x.GetDetails()
		return fmt.Sprintf("%s: %s; %s; %q\n", words[1], reason, remedy, details)
	case "place":
		return fmt.Sprintln(words[1], r.loop.Explain(words[1]).GetPosition())
	case "plan":
		return formatPlan(r.loop.PlanJob(submitCommand(r.t, words[1:]).GetSubmitJob().Spec, "someone"))
	case "forecast":
		return formatForecast(r.loop.Forecast(words[1], time.Hour.Milliseconds()))
	case "log":
		r.mustApply(parseCommand(r.t, strings.TrimPrefix(line, "log ")))
	case "progress":
		r.loop.Step(controller.ProgressReceived{NodeID: words[1], Progress: []*pb.Progress{r.parseProgress(words[2:])}}, r.now)
	case "gpumeter":
		meter := &pb.GpuMeter{StartMs: parseDuration(r.t, words[3]).Milliseconds(), MeasuredMs: parseDuration(r.t, words[4]).Milliseconds(), IdleMs: parseDuration(r.t, words[5]).Milliseconds()}
		r.loop.Step(controller.ProgressReceived{NodeID: words[1], Progress: []*pb.Progress{{TaskId: words[2], GpuMeter: meter}}}, r.now)
	case "pulling":
		r.loop.Step(controller.ProgressReceived{NodeID: words[1], Progress: []*pb.Progress{{TaskId: words[2], Warning: "pulling image x"}}}, r.now)
	case "still": // The node samples the task again, but the task has reported no new progress.
		p := r.parseProgress(append(words[2:4:4], "10"))
		p.TimeMs -= parseDuration(r.t, words[4]).Milliseconds()
		r.loop.Step(controller.ProgressReceived{NodeID: words[1], Progress: []*pb.Progress{p}}, r.now)
	default:
		r.t.Fatalf("unknown scenario command %q; see runCommand for the valid commands", line)
	}
	return r.flushEffects()
}

func (r *testController) endImport(id uint64, result string) {
	p := &pb.ImportImageProgress{Problem: "the registry says " + result, IsTransient: result == "down"}
	if result != "down" && result != "missing" {
		sum := sha256.Sum256([]byte(result))
		origin := &pb.ImageOrigin{Reference: "team/train@" + result, Architecture: "amd64"}
		image := &pb.StoredImage{Origin: origin, ManifestSha256: sum[:], SizeBytes: 1, Files: 1, IsOnNode: true}
		p = &pb.ImportImageProgress{Images: []*pb.StoredImage{image}}
	}
	r.loop.Step(controller.ImageImportProgressed{ID: id, Progress: p}, r.now)
}

func parseDuration(t testing.TB, s string) time.Duration {
	t.Helper()
	d, err := time.ParseDuration(s)
	if err != nil {
		t.Fatal(err)
	}
	return d
}
