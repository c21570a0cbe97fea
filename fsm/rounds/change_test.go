package rounds

import (
	"math"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func TestJoinReservesUploads(t *testing.T) {
	for _, test := range []struct {
		name string
		then func(*testRun) // runs after site 1 has joined an empty run
		want string
	}{
		{"first site", func(*testRun) {}, "1@1 snapshot:1@3"},
		{"sites in any order", func(r *testRun) {
			r.join(5)
			r.join(0)
		}, "0@8 1@1 5@6 snapshot:1@3"},
		{"repeated join", func(r *testRun) { r.join(1) }, "1@1 snapshot:1@3"},
		{"another round", func(r *testRun) { r.join(0, func(req *pb.JoinRound) { req.Round = 2 }) }, "1@1 snapshot:1@3"},
		{"new session", func(r *testRun) { r.join(1, withNewSession) }, "1@6 snapshot:1@8"},
		{"new attempt", func(r *testRun) { r.must(r.tryJoin(Caller{Site: 1, JobID: "train-1_1", Epoch: 2})) }, "1@6 snapshot:1@8"},
		{"new session after a complete snapshot", func(r *testRun) {
			r.uploadSnapshot()
			r.join(1, withNewSession)
		}, "1@6 snapshot:1@3"},
		{"new session of another site", func(r *testRun) {
			r.join(0)
			r.join(0, withNewSession)
		}, "0@8 1@1 snapshot:1@3"},
		{"reloaded weights", func(r *testRun) {
			r.join(0, withWeights('x'))
			r.join(0)
		}, "0@8 1@1 snapshot:1@3"},
		{"other weights during a snapshot", func(r *testRun) { r.join(1, withWeights('x')) }, "1@6 snapshot:1@8"},
		{"other settings without weights", func(r *testRun) {
			r.dropSnapshot()
			r.join(0, func(req *pb.JoinRound) { req.Settings.Parts = 4 })
		}, "0@6 snapshot:0@10"},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := newTestRun(t)
			r.join(1)
			test.then(r)
			if got := formatOpenUploads(r.SiteRun); got != test.want {
				t.Errorf("the open uploads are %q, want %q", got, test.want)
			}
		})
	}
}

func TestJoinRejectsBadRequests(t *testing.T) {
	const invalid, conflict = pb.ErrorKind_ERROR_KIND_INVALID, pb.ErrorKind_ERROR_KIND_CONFLICT
	for _, test := range []struct {
		name   string
		change joinOption
		want   pb.ErrorKind
	}{
		{"no session", func(req *pb.JoinRound) { req.Session = "" }, invalid},
		{"long session", func(req *pb.JoinRound) { req.Session = strings.Repeat("s", maxSessionBytes+1) }, invalid},
		{"short digest", func(req *pb.JoinRound) { req.WeightsSha256 = []byte("w") }, invalid},
		{"no settings", func(req *pb.JoinRound) { req.Settings = nil }, invalid},
		{"no parts", func(req *pb.JoinRound) { req.Settings.Parts = 0 }, invalid},
		{"too many parts", func(req *pb.JoinRound) { req.Settings.Parts = MaxParts + 1 }, invalid},
		{"no steps", func(req *pb.JoinRound) { req.Settings.StepsPerRound = 0 }, invalid},
		{"rate 0", func(req *pb.JoinRound) { req.Settings.OuterRate = 0 }, invalid},
		{"rate NaN", func(req *pb.JoinRound) { req.Settings.OuterRate = math.NaN() }, invalid},
		{"momentum 1", func(req *pb.JoinRound) { req.Settings.OuterMomentum = 1 }, invalid},
		{"momentum NaN", func(req *pb.JoinRound) { req.Settings.OuterMomentum = math.NaN() }, invalid},
		{"negative grace", func(req *pb.JoinRound) { req.GraceMs = -1 }, invalid},
		{"long grace", func(req *pb.JoinRound) { req.GraceMs = maxGraceMS + 1 }, invalid},
		{"other parts", func(req *pb.JoinRound) { req.Settings.Parts = 3 }, conflict},
		{"other steps", func(req *pb.JoinRound) { req.Settings.StepsPerRound = 31 }, conflict},
		{"other layout", func(req *pb.JoinRound) { req.Settings.LayoutSha256 = digest('x') }, conflict},
	} {
		starting := newTestRun(t)
		starting.join(0)
		for _, r := range []*testRun{starting, newStartedRun(t, 1)} {
			if f := r.tryJoin(firstAttempt(1), test.change); f.GetKind() != test.want {
				t.Errorf("%s: Join() with %d snapshots = %v, want %v", test.name, len(r.Snapshots), f, test.want)
			}
		}
	}
}

func TestFullRunAdmitsOnlyKnownSites(t *testing.T) {
	r := newStartedRun(t, MaxSites)
	if f := r.tryJoin(firstAttempt(MaxSites)); f.GetKind() != pb.ErrorKind_ERROR_KIND_LIMIT {
		t.Errorf("Join() of one more site = %v, want a limit error", f)
	}
	if f := r.tryJoin(firstAttempt(0), withNewSession); f != nil {
		t.Errorf("Join() of a restarted site = %v, want nil", f)
	}
}

func TestAddPartAcceptsOnlyOwnOpenUploads(t *testing.T) {
	const rejected = -1
	for _, test := range []struct {
		name     string
		by       Caller
		session  string
		version  uint64 // site 0 has 1-2 and the snapshot 3-5, and site 1 has 6-7
		wantPart int32
	}{
		{"contribution", firstAttempt(0), "first", 2, 1},
		{"layout of the snapshot", firstAttempt(0), "first", 5, 2},
		{"second site", firstAttempt(1), "first", 6, 0},
		{"contribution of another site", firstAttempt(0), "first", 6, rejected},
		{"snapshot of another site", firstAttempt(1), "first", 5, rejected},
		{"unreserved version", firstAttempt(1), "first", 8, rejected},
		{"version 0", firstAttempt(0), "first", 0, rejected},
		{"another session", firstAttempt(0), "second", 1, rejected},
		{"another attempt", Caller{JobID: "train-1_0", Epoch: 2}, "first", 1, rejected},
		{"unknown site", firstAttempt(2), "first", 1, rejected},
	} {
		r := newTestRun(t)
		r.join(0)
		r.join(1)
		part, f := r.tryAddPart(test.by, &pb.AddRoundPart{Session: test.session, Version: test.version})
		if f.GetKind() == pb.ErrorKind_ERROR_KIND_OUTDATED {
			part = rejected
		} else {
			r.must(f)
		}
		if part != test.wantPart {
			t.Errorf("%s: AddPart() = %d, %v; want %d", test.name, part, f, test.wantPart)
		}
	}
}

func TestLastPartCompletesUpload(t *testing.T) {
	r := newStartedRun(t, 1)
	r.upload(0, Span{First: 2, Count: 1}, false)
	if u := r.Sites[0].Contribution; IsComplete(u) {
		t.Errorf("the contribution %v is complete after one of two parts", u)
	}
	r.nowMS = 5000
	r.upload(0, Span{First: 1, Count: 1}, true)
	want := &pb.SiteUpload{Round: 1, FirstVersion: 1, SizeBytes: 20, CompletedMs: 5000, WeightsSha256: digest('w'), NotFinite: true}
	if got := r.Sites[0].Contribution; !proto.Equal(got, want) {
		t.Errorf("the contribution is %v, want %v", got, want)
	}
}

func TestSnapshotIsStoredByAMemberWhenDue(t *testing.T) {
	for _, test := range []struct {
		name          string
		closedRound   uint64 // site 0 is the only member of all rounds
		needsSnapshot bool
		site          int32
		want          bool
	}{
		{name: "before the interval", closedRound: SnapshotInterval - 1},
		{name: "at the interval", closedRound: SnapshotInterval, want: true},
		{name: "not a member", closedRound: SnapshotInterval, site: 1},
		{name: "needed early", closedRound: 1, needsSnapshot: true, want: true},
		{name: "needed but current", needsSnapshot: true},
	} {
		r := newStartedRun(t, 2)
		r.trainUntil(test.closedRound)
		r.NeedsSnapshot = test.needsSnapshot
		r.join(test.site)
		if next := r.NextSnapshot; (next != nil) != test.want || next != nil && (next.Round != test.closedRound || r.NeedsSnapshot) {
			t.Errorf("%s: the next snapshot is %v (needed: %t), want one: %t", test.name, next, r.NeedsSnapshot, test.want)
		}
	}
}

func TestRestartedSiteStoresTheNeededSnapshot(t *testing.T) {
	r := newStartedRun(t, 2)
	r.trainUntil(1)
	r.NeedsSnapshot = true
	r.join(0)
	abandoned := r.NextSnapshot.FirstVersion
	r.join(0, withNewSession)
	if next := r.NextSnapshot; next == nil || next.FirstVersion == abandoned {
		t.Errorf("the next snapshot is %v, want a new one", next)
	}
}

func TestRoundStopsWaitingForEarlierSession(t *testing.T) {
	r := newStartedRun(t, 2)
	r.join(0)
	forNoRound := func(req *pb.JoinRound) { req.Round = 0 }
	r.join(0, forNoRound)
	if !FindSite(r.SiteRun, 0).Awaited {
		t.Error("a late request of the same session has ended the wait for the site")
	}
	r.join(0, forNoRound, withNewSession)
	if s := FindSite(r.SiteRun, 0); s.Awaited || s.Session != "" {
		t.Errorf("the site is %v after a restart, want no session and no wait", s)
	}
}

func TestMissedRoundsOutliveARestart(t *testing.T) {
	r := newStartedRun(t, 2)
	check := func(event string, want int32) {
		t.Helper()
		if got := FindSite(r.SiteRun, 1).MissedRounds; got != want {
			t.Errorf("after %s, the site has missed %d rounds, want %d", event, got, want)
		}
	}
	r.trainUntil(3)
	r.join(1)
	FindSite(r.SiteRun, 1).Contribution = nil
	r.join(1)
	check("a late contribution, a repeated join and a discarded upload", 1)

	r.trainUntil(4)
	r.join(1, withNewSession)
	check("a preemption", 1)

	r.trainUntil(5)
	r.join(1, withNewSession)
	check("a late contribution of the next session", 2)

	r.contribute(1)
	r.close(1)
	r.join(1, withNewSession)
	check("a contribution", 0)
}

func TestRunCountsStepsFromItsFirstSite(t *testing.T) {
	r := newTestRun(t)
	r.join(0, func(req *pb.JoinRound) { req.FirstStep = 1000 })
	r.join(1)
	if r.Step != 1000 {
		t.Errorf("the run starts at step %d, want that of the site with the initial weights", r.Step)
	}
}

func TestOnlyFirstSiteOfContinuedRunChangesLengthOfRound(t *testing.T) {
	r := newStartedRun(t, 2)
	r.trainUntil(2)
	oldLength := r.Settings.StepsPerRound
	r.SiteRun = Continue(r.SiteRun)
	r.join(0, func(req *pb.JoinRound) { req.Settings.StepsPerRound = 7 })
	if f := r.tryJoin(Caller{Site: 1, JobID: "train-2_1", Epoch: 1}); f.GetKind() != pb.ErrorKind_ERROR_KIND_CONFLICT {
		t.Errorf("a site with the old length gets %v, want a conflict", f)
	}
	r.contribute(0)
	r.close(0)
	if want := 2*oldLength + 7; r.Step != want {
		t.Errorf("the run is at step %d, want %d", r.Step, want)
	}
}

func TestAnySiteStoresSnapshotAfterEmptyRound(t *testing.T) {
	r := newStartedRun(t, 1)
	r.join(0, withWeights('x'))
	r.contribute(0)
	r.close(0)
	r.join(1)
	if r.NextSnapshot.GetSite() != 1 {
		t.Errorf("the next snapshot is %v, want one of site 1", r.NextSnapshot)
	}
}

func TestContinueStartsFromNewestSnapshot(t *testing.T) {
	for _, test := range []struct {
		closedRound uint64
		want        string
	}{
		{0, "snapshots [0]"},
		{3, "snapshots [0], rounds 1-3"},
		{SnapshotInterval, "snapshots [0], rounds 1-10"}, // the next snapshot is incomplete
		{SnapshotInterval + 2, "snapshots [10], rounds 11-12"},
	} {
		source := newStartedRun(t, 2)
		source.trainUntil(test.closedRound)
		source.join(0)
		before := proto.CloneOf(source.SiteRun)
		r := &testRun{SiteRun: Continue(source.SiteRun), t: t}
		if got := formatHistory(r.SiteRun); got != test.want || len(r.Sites) > 0 || r.NextSnapshot != nil {
			t.Errorf("Continue() after round %d = %v, want only %s", test.closedRound, r.SiteRun, test.want)
		}
		r.join(0)
		if u := r.Sites[0].Contribution; u.Round != test.closedRound+1 || u.FirstVersion < source.NextVersion {
			t.Errorf("the first contribution after round %d is %v, want the next round and unused versions", test.closedRound, u)
		}
		r.trainUntil(3 * SnapshotInterval)
		if !proto.Equal(source.SiteRun, before) {
			t.Errorf("the source has changed to %v, want %v", source.SiteRun, before)
		}
	}
}
