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
	parts     int32 // of one contribution
}

func newRoundsController(t *testing.T) *roundsController { return newRoundsControllerWithParts(t, 1) }

func newRoundsControllerWithParts(t *testing.T, parts int32) *roundsController {
	r := &roundsController{testController: newTestController(t), parts: parts}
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
	settings := &pb.SiteSettings{Parts: r.parts, StepsPerRound: 30, OuterRate: 1, LayoutSha256: partDigest(0)}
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

func (r *roundsController) loseCopy(node string, version uint64) {
	hold := &pb.HoldArtifact{NodeId: node, Artifact: r.run().Artifact, Version: version, ManifestSha256: partDigest(version), Lost: true}
	r.mustApply(&pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: hold}})
	r.runCommand("settle")
}

func (r *roundsController) copyPartToHub(version uint64) {
	r.copyToHub(rounds.Span{First: version, Count: 1})
	r.runCommand("settle")
}

func (r *roundsController) firstPart(site int32) uint64 {
	return rounds.FindSite(r.run(), site).Contribution.FirstVersion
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
	const withoutSite2 = "join 1 2, announce 0 1, pass 30s, grace 2s, join 0 1, "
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
		{"returning site gets its time back", withoutSite2 + "pass 40s, join 2, pass 20s, announce 0 1, pass 41s", "pass 2s", "[[0 1] [0 1]]"},
		{"member gets no time back", firstRound + "grace 2s, join 0 1, pass 40s, join 2, announce 0 1, pass 1s", "pass 1s", "[[0 1 2] [0 1]]"},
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

func TestLeaderRechecksPartsBeforeClose(t *testing.T) {
	r := newRoundsControllerWithParts(t, 3)
	r.runSteps("store-snapshot, copy-snapshot, join 1 2, announce 0 1")
	r.loseCopy(hubNode, r.firstPart(0))
	r.runSteps("announce 2")
	if got := formatMembers(r.run()); got != "[]" {
		t.Fatalf("the members are %s while a part lacks its copy, want no closed round", got)
	}
	r.copyPartToHub(r.firstPart(0))
	if got := formatMembers(r.run()); got != "[[0 1 2]]" {
		t.Errorf("the members are %s after the new copy, want [[0 1 2]]", got)
	}
}

func TestLeaderRechecksPartsBeforeGracePeriod(t *testing.T) {
	r := newRoundsControllerWithParts(t, 2)
	r.runSteps("store-snapshot, copy-snapshot, grace 10s, join 1 2, store 1")
	first := r.firstPart(1)
	r.copyPartToHub(first)
	r.loseCopy(hubNode, first)
	r.copyPartToHub(first + 1)
	r.runSteps("pass 20s")
	r.copyPartToHub(first)
	r.runSteps("pass 9s")
	before := formatMembers(r.run())
	r.runSteps("pass 1s")
	if after := formatMembers(r.run()); before != "[]" || after != "[[1]]" {
		t.Errorf("the members are %s before and %s after the end of the grace period, want [] and [[1]]", before, after)
	}
}

func TestLeaderRechecksPartsBeforeItKeepsSnapshot(t *testing.T) {
	r := newRoundsController(t)
	r.runSteps("store-snapshot")
	first := r.run().NextSnapshot.FirstVersion
	r.copyPartToHub(first)
	r.loseCopy(hubNode, first)
	r.copyPartToHub(first + 1)
	before := len(r.run().Snapshots)
	r.copyPartToHub(first)
	if after := len(r.run().Snapshots); before != 0 || after != 1 {
		t.Errorf("the run has %d snapshots before and %d after the last copy, want 0 and 1", before, after)
	}
}

func TestLeaderDiscardsUploadsThatLosePart(t *testing.T) {
	r := newRoundsControllerWithParts(t, 3)
	r.runSteps("store-snapshot, store 0")
	r.loseCopy(r.siteNodes[0], r.firstPart(0)+2)
	if got := rounds.FindSite(r.run(), 0).Contribution; got != nil {
		t.Errorf("the contribution is %v, want none", got)
	}
	r.loseCopy(r.siteNodes[0], r.run().NextSnapshot.FirstVersion+2)
	if got := r.run().NextSnapshot; got != nil {
		t.Errorf("the next snapshot is %v, want none", got)
	}
}

// Each lookup of a part allocates its key, so the allocations of a check count the parts that it reads.
func TestRoundCheckDoesNotReadAllParts(t *testing.T) {
	allocations := func(parts int32) float64 {
		r := newRoundsControllerWithParts(t, parts)
		r.runSteps("store-snapshot, join 1 2, announce 0 1, store 2")
		r.copyToHub(rounds.Span{First: r.firstPart(2), Count: parts - 1})
		r.runCommand("settle")
		return testing.AllocsPerRun(10, r.loop.CheckSiteRounds)
	}
	if few, many := allocations(2), allocations(256); many > 2*few {
		t.Errorf("a check makes %v allocations with 2 parts and %v with 256 parts, want about as many", few, many)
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
