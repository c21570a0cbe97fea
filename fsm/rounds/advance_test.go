package rounds

import (
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// formatOutcomes lists what the last round has done with each site. "-" stands for a site that the round has
// ignored, and "+" marks a site that the next round awaits.
func formatOutcomes(run *pb.SiteRun) string {
	var words []string
	for _, s := range run.Sites {
		word := "-"
		if slices.ContainsFunc(LastClosed(run).Contributions, func(u *pb.SiteUpload) bool { return u.Site == s.Index }) {
			word = "MEMBER"
		}
		if s.LeftOutRound == run.ClosedRound {
			word = strings.TrimPrefix(word, "-") + strings.TrimPrefix(s.LeftOutReason.String(), "LEFT_OUT_REASON_")
		}
		if s.Awaited {
			word += "+"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func TestCloseSelectsMembers(t *testing.T) {
	for _, test := range []struct {
		name        string
		closedRound uint64 // site 0 is the only member up to this round
		// One letter for each site: the weights of an announced contribution, "n" for one that is not finite,
		// "c" for one that is complete but not announced, "j" for a join, and "-" for no join.
		sites             string
		want              string
		wantNeedsSnapshot bool
	}{
		{name: "all announce", sites: "www", want: "MEMBER+ MEMBER+ MEMBER+"},
		{name: "late", sites: "jwc", want: "LATE MEMBER+ LATE"},
		{name: "not finite", sites: "wnw", want: "MEMBER+ NOT_FINITE+ MEMBER+"},
		{name: "no member", sites: "nnn", want: "NOT_FINITE+ NOT_FINITE+ NOT_FINITE+"},
		{name: "absent member", closedRound: 1, sites: "-w-", want: "LATE MEMBER+ -"},
		{name: "snapshot beats majority", sites: "xxw", want: "OTHER_WEIGHTS+ OTHER_WEIGHTS+ MEMBER+", wantNeedsSnapshot: true},
		{name: "majority", closedRound: 1, sites: "xyy", want: "OTHER_WEIGHTS+ MEMBER+ MEMBER+", wantNeedsSnapshot: true},
		{name: "tie", closedRound: 1, sites: "yx-", want: "MEMBER+ OTHER_WEIGHTS+ -", wantNeedsSnapshot: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := newStartedRun(t, 3)
			r.trainUntil(test.closedRound)
			var announced []int32
			for i, letter := range []byte(test.sites) {
				site := int32(i)
				switch letter {
				case '-':
				case 'j':
					r.join(site)
				case 'c':
					r.join(site)
					r.contribute(site)
				case 'n':
					r.join(site)
					r.upload(site, r.contributionOf(site), false)
					announced = append(announced, site)
				default:
					r.join(site, withWeights(letter))
					r.contribute(site)
					announced = append(announced, site)
				}
			}
			r.close(announced...)
			if got := formatOutcomes(r.SiteRun); got != test.want || r.NeedsSnapshot != test.wantNeedsSnapshot {
				t.Errorf("the sites are %q and NeedsSnapshot is %t, want %q and %t",
					got, r.NeedsSnapshot, test.want, test.wantNeedsSnapshot)
			}
			if open := formatOpenUploads(r.SiteRun); open != "" {
				t.Errorf("the uploads %q are still open, want none", open)
			}
		})
	}
}

func TestCloseAddsUpWaitsAndBytes(t *testing.T) {
	r := newStartedRun(t, 2)
	for range 2 {
		r.join(0)
		r.join(1)
		r.contribute(0)
		r.nowMS += 300
		r.upload(1, r.contributionOf(1), false)
		r.nowMS += 20
		r.close(0, 1)
	}
	a, b := r.Sites[0], r.Sites[1]
	got := []int64{LastClosed(r.SiteRun).WaitedMs, a.WaitedMs, b.WaitedMs, a.SentBytes, b.SentBytes}
	if want := []int64{320, 640, 40, 40, 0}; !slices.Equal(got, want) {
		t.Errorf("the round's wait, the sites' waits and the sites' bytes are %v, want %v", got, want)
	}
}

func TestAdvanceRejectsOutdatedCommands(t *testing.T) {
	for name, prepare := range map[string]func(*testRun) *pb.AdvanceRun{
		"incomplete snapshot": func(*testRun) *pb.AdvanceRun { return &pb.AdvanceRun{KeepSnapshot: 3} },
		"replaced snapshot is kept": func(r *testRun) *pb.AdvanceRun {
			r.join(0, withNewSession)
			r.uploadSnapshot()
			return &pb.AdvanceRun{KeepSnapshot: 3}
		},
		"replaced snapshot is dropped": func(r *testRun) *pb.AdvanceRun {
			r.join(0, withNewSession)
			return &pb.AdvanceRun{DropSnapshot: 3}
		},
		"snapshot is kept twice": func(r *testRun) *pb.AdvanceRun {
			r.keepSnapshot()
			return &pb.AdvanceRun{KeepSnapshot: 3}
		},
		"close without a snapshot": func(r *testRun) *pb.AdvanceRun { return r.closeCommand(1) },
		"close without an announcement": func(r *testRun) *pb.AdvanceRun {
			r.keepSnapshot()
			return r.closeCommand()
		},
		"incomplete contribution": func(r *testRun) *pb.AdvanceRun {
			r.keepSnapshot()
			return r.closeCommand(0, 1)
		},
		"replaced contribution": func(r *testRun) *pb.AdvanceRun {
			r.keepSnapshot()
			c := r.closeCommand(1)
			r.join(1, withNewSession)
			r.contribute(1)
			return c
		},
		"another round": func(r *testRun) *pb.AdvanceRun {
			r.keepSnapshot()
			c := r.closeCommand(1)
			c.CloseRound++
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestRun(t)
			r.join(0) // reserves the snapshot from version 3
			r.join(1)
			r.contribute(1)
			c := prepare(r)
			if f := r.tryAdvance(c); f.GetKind() != pb.ErrorKind_ERROR_KIND_OUTDATED {
				t.Errorf("Advance(%v) = %v, want an outdated command", c, f)
			}
		})
	}
}

func TestRunKeepsTwoSnapshotsAndLaterRounds(t *testing.T) {
	r := newStartedRun(t, 1)
	for _, test := range []struct {
		closedRound              uint64
		want                     string
		wantHistory, wantDropped int // the uploads that a new site needs, and those dropped since the previous case
	}{
		{10, "snapshots [0], rounds 1-10", 11, 0},
		{11, "snapshots [0 10], rounds 1-11", 2, 0},
		{20, "snapshots [0 10], rounds 1-20", 11, 0},
		{21, "snapshots [10 20], rounds 11-21", 2, 11},
		{35, "snapshots [20 30], rounds 21-35", 6, 11},
	} {
		old := r.SiteRun
		r.trainUntil(test.closedRound)
		got, history, dropped := formatHistory(r.SiteRun), HistorySpans(r.SiteRun), DroppedSpans(old, r.SiteRun)
		if got != test.want || len(history) != test.wantHistory || len(dropped) != test.wantDropped {
			t.Errorf("after round %d, the run has %s and the history %v, and has dropped %v; want %+v",
				r.ClosedRound, got, history, dropped, test)
		}
	}
}

func TestLeaderCanAskForSnapshot(t *testing.T) {
	r := newStartedRun(t, 1)
	r.contribute(0)
	c := r.closeCommand(0)
	c.NeedsSnapshot = true
	r.must(r.tryAdvance(c))
	r.join(0)
	if r.NextSnapshot == nil {
		t.Fatal("the join after the leader's request has reserved no snapshot")
	}
	r.dropSnapshot()
	r.join(0)
	if r.NextSnapshot == nil {
		t.Error("the join after a dropped snapshot has reserved no snapshot")
	}
}

func TestRoundWaitsForSnapshotAtLimitOfStoredRounds(t *testing.T) {
	r := newStartedRun(t, 1)
	for r.contribute(0); r.ClosedRound < MaxStoredRounds; r.contribute(0) {
		r.close(0)
		r.join(0)
	}
	if f := r.tryAdvance(r.closeCommand(0)); f == nil {
		t.Fatalf("round %d has closed while a snapshot is delayed, want at most %d rounds", r.ClosedRound, MaxStoredRounds)
	}
	r.keepSnapshot()
	r.close(0)
}
