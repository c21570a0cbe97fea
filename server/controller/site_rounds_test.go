package controller_test

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/fsm/rounds"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// hubNode runs no site, and is outside all sites.
const hubNode = "n-hub"

// roundsController runs the array train-1, whose three sites have one task each. Every node is a separate
// zone. Site 0 has joined round 1, and has reserved the first snapshot.
type roundsController struct {
	*testController
	siteNodes []string
	connected []string
	graceMS   int64
}

func newRoundsController(t *testing.T) *roundsController {
	r := &roundsController{testController: newTestController(t)}
	for _, id := range []string{"n-a", "n-b", "n-c"} {
		r.addNode(id)
	}
	submit := submitCommand(t, []string{"train", "lost=3600000"})
	submit.GetSubmitJob().Spec.Array = &pb.ArraySpec{Count: 3}
	r.mustApply(submit)
	r.runCommand("settle")
	for site := range int32(3) {
		node := r.log.State().Task(siteTaskID(site)).GetNodeId()
		r.siteNodes = append(r.siteNodes, node)
		r.runCommands(fmt.Sprintf("report %s/1 1 %s=RUNNING", node, siteTaskID(site)), "settle")
	}
	r.addNode(hubNode)
	r.runSteps("join 0")
	return r
}

func (r *roundsController) addNode(id string) {
	r.known[id] = makeNode(id, 1, 0)
	r.known[id].BootId = id
	r.known[id].Labels = map[string]string{"zone": id}
	r.connected = append(r.connected, id)
	r.runCommands("hello "+id+"/1", "settle")
}

func siteTaskID(site int32) string { return state.TaskID(state.ChildJobID("train-1", site), 1, 0) }

func partDigest(version uint64) []byte {
	digest := sha256.Sum256(fmt.Append(nil, version))
	return digest[:]
}

func (r *roundsController) run() *pb.SiteRun { return r.log.State().SiteRun("train-1") }

func (r *roundsController) changeSite(site int32, change *pb.SiteChange) {
	r.mustApply(&pb.Command{Op: &pb.Command_ChangeSite{ChangeSite: &pb.ChangeSite{TaskId: siteTaskID(site), Change: change}}})
}

func (r *roundsController) join(site int32) {
	settings := &pb.SiteSettings{Parts: 1, StepsPerRound: 30, OuterRate: 1, LayoutSha256: partDigest(0)}
	join := &pb.JoinRound{Session: "s", Round: r.run().GetClosedRound() + 1, Settings: settings, WeightsSha256: partDigest(0)}
	join.GraceMs = r.graceMS
	r.changeSite(site, &pb.SiteChange{Change: &pb.SiteChange_Join{Join: join}})
}

func (r *roundsController) store(site int32, span rounds.Span) {
	for version := range span.Versions() {
		part := &pb.AddRoundPart{Session: "s", Version: version, ManifestSha256: partDigest(version), SizeBytes: 1}
		r.changeSite(site, &pb.SiteChange{Change: &pb.SiteChange_AddPart{AddPart: part}})
	}
}

func (r *roundsController) copyToHub(span rounds.Span) {
	for version := range span.Versions() {
		hold := &pb.HoldArtifact{NodeId: hubNode, Artifact: r.run().Artifact, Version: version, ManifestSha256: partDigest(version)}
		r.mustApply(&pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: hold}})
	}
}

func (r *roundsController) disconnect(node string) {
	r.connected = slices.DeleteFunc(r.connected, func(id string) bool { return id == node })
	r.closeSession(node + "/1")
}

// runSteps runs steps that are separated by commas, and commits the leader's proposals after each.
func (r *roundsController) runSteps(steps string) {
	for step := range strings.SplitSeq(steps, ",") {
		verb, args, _ := strings.Cut(strings.TrimSpace(step), " ")
		switch verb {
		case "pass":
			r.runTicks(parseDuration(r.t, args), r.connected...)
		case "grace":
			r.graceMS = parseDuration(r.t, args).Milliseconds()
		case "store-snapshot":
			r.store(r.run().NextSnapshot.Site, rounds.SnapshotSpan(r.run(), r.run().NextSnapshot))
		case "copy-snapshot":
			r.copyToHub(rounds.SnapshotSpan(r.run(), r.run().NextSnapshot))
		case "cut-hub":
			r.disconnect(hubNode)
		case "lead":
			r.changeLeader()
			for site, node := range r.siteNodes {
				r.runCommand(fmt.Sprintf("hello %s/1 %s=RUNNING", node, siteTaskID(int32(site))))
			}
			r.runCommand("hello " + hubNode + "/1")
		default:
			for site := range strings.FieldsSeq(args) {
				r.runSiteStep(verb, int32(parseInt(r.t, site)))
			}
		}
		r.runCommand("settle")
	}
}

func (r *roundsController) runSiteStep(verb string, site int32) {
	contribution := func() rounds.Span {
		return rounds.ContributionSpan(r.run(), rounds.FindSite(r.run(), site).Contribution)
	}
	switch verb {
	case "join":
		r.join(site)
	case "store":
		r.store(site, contribution())
	case "copy":
		r.copyToHub(contribution())
	case "announce":
		r.store(site, contribution())
		r.copyToHub(contribution())
	case "cut":
		r.disconnect(r.siteNodes[site])
	case "exit":
		r.runCommand(fmt.Sprintf("report %s/1 2 %s=SUCCEEDED", r.siteNodes[site], siteTaskID(site)))
	default:
		r.t.Fatalf("unknown step %q; see runSteps for the valid steps", verb)
	}
}

// formatMembers lists the members of each closed round.
func formatMembers(run *pb.SiteRun) string {
	members := [][]int32{}
	for _, round := range run.Rounds {
		var sites []int32
		for _, u := range round.Contributions {
			sites = append(sites, u.Site)
		}
		members = append(members, sites)
	}
	return fmt.Sprint(members)
}

func TestLeaderClosesRound(t *testing.T) {
	const firstRound = "join 1 2, announce 0 1 2, "
	for _, test := range []struct {
		name         string
		before, last string // the round must stay open until the last steps
		want         string
	}{
		{"all announce", "join 1 2, announce 0 1", "announce 2", "[[0 1 2]]"},
		{"copy outside the site", "join 1 2, announce 0 1, store 2, pass 10s", "copy 2", "[[0 1 2]]"},
		{"no grace before a copy", "join 1 2, store 0 1 2, pass 50s", "copy 0 1 2", "[[0 1 2]]"},
		{"copy is late", "join 1 2, announce 0 1, store 2, pass 29s", "pass 1s", "[[0 1]]"},
		{"shortest grace", "join 1 2, pass 5s, announce 0, pass 20s, announce 1, pass 9s", "pass 1s", "[[0 1]]"},
		{"grace follows training and copy", "join 1 2, pass 80s, store 0, pass 20s, copy 0, pass 99s", "pass 1s", "[[0]]"},
		{"chosen grace", "grace 2500ms, join 1 2, announce 1, pass 2499ms", "pass 1ms", "[[1]]"},
		{"new leader restarts grace", "grace 10s, join 1 2, announce 1, pass 8s, lead, pass 9s", "pass 2s", "[[1]]"},
		{"site exits", "join 1 2, announce 0 1", "exit 2, pass 1s", "[[0 1]]"},
		{"site is cut off", "join 1 2, announce 0 1", "cut 2, pass 10s", "[[0 1]]"},
		{"site is cut off before its copy", "join 1 2, announce 0 1, store 2", "cut 2, pass 10s", "[[0 1]]"},
		{"site is cut off after its copy", "join 1 2, announce 2, cut 2, pass 10s, announce 0", "announce 1", "[[0 1 2]]"},
		{"site exits before its copy", "join 1 2, announce 0 1, store 2, exit 2, pass 10s", "copy 2", "[[0 1 2]]"},
		{"starting site", "join 1, announce 0 1, pass 20s, join 2", "announce 2", "[[0 1 2]]"},
		{"site never joins", "join 1, announce 0 1, pass 29s", "pass 1s", "[[0 1]]"},
		{"member is awaited before it joins", firstRound + "join 0 1, announce 0 1, pass 29s", "pass 1s", "[[0 1 2] [0 1]]"},
		{"late site is not awaited", "join 1 2, announce 0 1, pass 30s, join 0 1, announce 0", "announce 1", "[[0 1] [0 1]]"},
		{"late site joins again", "join 1 2, announce 0 1, pass 30s, join 0 1 2, announce 0 1", "announce 2", "[[0 1] [0 1 2]]"},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := newRoundsController(t)
			r.runSteps("store-snapshot, copy-snapshot, " + test.before)
			closed := r.run().ClosedRound
			r.runSteps(test.last)
			if got := formatMembers(r.run()); got != test.want || r.run().ClosedRound != closed+1 {
				t.Errorf("the members are %s, and %d rounds had closed before %q; want %s and one more round",
					got, closed, test.last, test.want)
			}
		})
	}
}

func TestLeaderDecidesAboutSnapshot(t *testing.T) {
	const keep = "store-snapshot, copy-snapshot, "
	for _, test := range []struct{ name, steps, want string }{
		{"incomplete", "pass 10m", "0 kept, next, round 0"},
		{"not copied", "store-snapshot, join 1 2, announce 0 1 2, pass 50s", "0 kept, next, round 0"},
		{"copied", "store-snapshot, join 1 2, announce 0 1 2, copy-snapshot", "1 kept, round 1"},
		{"every copy stalls", "store-snapshot, pass 4m", "1 kept, round 0"},
		{"site exits", "exit 0, pass 1s", "0 kept, needed, round 0"},
		{"site exits after it has stored", "store-snapshot, exit 0, pass 10s", "0 kept, next, round 0"},
		{"site is cut off", "cut 0, pass 10s", "0 kept, needed, round 0"},
		{"only copy is cut off", "store-snapshot, cut 0, pass 10s", "0 kept, needed, round 0"},
		{"history has a copy", keep + "cut 0, pass 10s, join 1 2, announce 1 2", "1 kept, round 1"},
		{"history is unreachable", keep + "cut 0, cut-hub, exit 2, pass 20s, join 1, store 1, pass 2m", "1 kept, needed, round 1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := newRoundsController(t)
			r.runSteps(test.steps)
			run := r.run()
			got := fmt.Sprintf("%d kept, ", len(run.Snapshots))
			if run.NextSnapshot != nil {
				got += "next, "
			}
			if run.NeedsSnapshot {
				got += "needed, "
			}
			got += fmt.Sprint("round ", run.ClosedRound)
			if got != test.want {
				t.Errorf("the snapshots are %q, want %q", got, test.want)
			}
		})
	}
}

func TestOnlyNodesOfRunMayFetchItsParts(t *testing.T) {
	const part = 2 // the first part of the snapshot
	r := newRoundsController(t)
	r.runSteps("store-snapshot, copy-snapshot")
	r.addNode("n-d")
	r.runCommands("submit other count=2", "settle") // fills n-d and the hub
	r.runSteps("exit 2, pass 1s")
	if !state.IsTaskLive(r.log.State().Task("other-1.e1.r0").GetState()) {
		t.Fatalf("the state is:\n%swant a task of another job on n-d", formatState(r.log.State()))
	}
	for _, test := range []struct {
		name, node string
		number     uint64
		want       bool
	}{
		{"site", r.siteNodes[1], part, true},
		{"number of another part", r.siteNodes[1], part + 1, false},
		{"ended site", r.siteNodes[2], part, false},
		{"another job", "n-d", part, false},
	} {
		transfer := &pb.Transfer{ContentSha256: partDigest(part), RoundPart: test.number, TicketWanted: true}
		transfers := &pb.Transfers{Transfers: []*pb.Transfer{transfer}}
		r.loop.Step(controller.TransfersReceived{NodeID: test.node, Session: 1, Transfers: transfers}, r.now)
		want := "guide " + test.node + "/1: the leader has not scheduled a transfer"
		if test.want {
			want = "guide " + test.node + "/1: n-"
		}
		if got := r.flushEffects(); !strings.Contains(got, want) {
			t.Errorf("%s: the effects are:\n%swant %q", test.name, got, want)
		}
	}
}
