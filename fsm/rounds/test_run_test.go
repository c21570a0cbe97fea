package rounds

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// testRun changes a run as package fsm does. Each site has two parts, and the digest of the shared weights is
// digest('w') in every round.
type testRun struct {
	*pb.SiteRun
	t     *testing.T
	nowMS int64
}

func digest(letter byte) []byte { return bytes.Repeat([]byte{letter}, sha256.Size) }

func newTestRun(t *testing.T) *testRun {
	return &testRun{SiteRun: &pb.SiteRun{JobId: "train-1", NextVersion: 1}, t: t, nowMS: 1000}
}

// newStartedRun returns a run that has its first snapshot, and whose sites have joined round 1.
func newStartedRun(t *testing.T, sites int32) *testRun {
	r := newTestRun(t)
	for site := range sites {
		r.join(site)
	}
	r.keepSnapshot()
	return r
}

// apply keeps the result of a change unless the change is rejected. The earlier record must stay the same,
// because older states share it.
func (r *testRun) apply(change func(*pb.SiteRun) *pb.Fault) *pb.Fault {
	r.t.Helper()
	before := proto.CloneOf(r.SiteRun)
	next := Edit(r.SiteRun)
	if !proto.Equal(next, before) {
		r.t.Fatalf("Edit() = %v, want %v", next, before)
	}
	f := change(next)
	if !proto.Equal(r.SiteRun, before) {
		r.t.Fatalf("a change of the copy has changed the original to %v, want %v", r.SiteRun, before)
	}
	if f == nil {
		r.SiteRun = next
	}
	return f
}

func (r *testRun) must(f *pb.Fault) {
	r.t.Helper()
	if f != nil {
		r.t.Fatalf("the change was rejected: %s", f.Message)
	}
}

func firstAttempt(site int32) Caller {
	return Caller{Site: site, JobID: fmt.Sprint("train-1_", site), Epoch: 1}
}

// A joinOption changes the default request, which is valid for the open round.
type joinOption func(*pb.JoinRound)

func withWeights(letter byte) joinOption {
	return func(req *pb.JoinRound) { req.WeightsSha256 = digest(letter) }
}

func withNewSession(req *pb.JoinRound) { req.Session = "second" }

func (r *testRun) tryJoin(by Caller, options ...joinOption) *pb.Fault {
	settings := &pb.SiteSettings{Parts: 2, StepsPerRound: 30, OuterRate: 1, LayoutSha256: digest('l')}
	req := &pb.JoinRound{Session: "first", Round: r.ClosedRound + 1, Settings: settings, WeightsSha256: digest('w')}
	for _, option := range options {
		option(req)
	}
	return r.apply(func(run *pb.SiteRun) *pb.Fault { return Join(run, by, req, r.nowMS) })
}

func (r *testRun) join(site int32, options ...joinOption) {
	r.t.Helper()
	r.must(r.tryJoin(firstAttempt(site), options...))
}

func (r *testRun) tryAddPart(by Caller, req *pb.AddRoundPart) (part int32, f *pb.Fault) {
	f = r.apply(func(run *pb.SiteRun) (f *pb.Fault) {
		part, f = AddPart(run, by, req, r.nowMS)
		return f
	})
	return part, f
}

// upload adds all parts of a span, with 10 bytes each. If isFinite is false, only the first part says so.
func (r *testRun) upload(site int32, span Span, isFinite bool) {
	r.t.Helper()
	for version := range span.Versions() {
		req := &pb.AddRoundPart{Session: FindSite(r.SiteRun, site).Session, Version: version, SizeBytes: 10}
		req.NotFinite = !isFinite && version == span.First
		_, f := r.tryAddPart(firstAttempt(site), req)
		r.must(f)
	}
}

func (r *testRun) contributionOf(site int32) Span {
	return ContributionSpan(r.SiteRun, FindSite(r.SiteRun, site).Contribution)
}

func (r *testRun) contribute(sites ...int32) {
	r.t.Helper()
	for _, site := range sites {
		r.upload(site, r.contributionOf(site), true)
	}
}

func (r *testRun) uploadSnapshot() {
	r.t.Helper()
	r.upload(r.NextSnapshot.Site, SnapshotSpan(r.SiteRun, r.NextSnapshot), true)
}

func (r *testRun) tryAdvance(c *pb.AdvanceRun) *pb.Fault {
	return r.apply(func(run *pb.SiteRun) *pb.Fault { return Advance(run, c, r.nowMS) })
}

func (r *testRun) keepSnapshot() {
	r.t.Helper()
	r.uploadSnapshot()
	r.must(r.tryAdvance(&pb.AdvanceRun{KeepSnapshot: r.NextSnapshot.FirstVersion}))
}

func (r *testRun) dropSnapshot() {
	r.t.Helper()
	r.must(r.tryAdvance(&pb.AdvanceRun{DropSnapshot: r.NextSnapshot.FirstVersion}))
}

func (r *testRun) closeCommand(announced ...int32) *pb.AdvanceRun {
	c := &pb.AdvanceRun{CloseRound: r.ClosedRound + 1}
	for _, site := range announced {
		c.Announced = append(c.Announced, r.contributionOf(site).First)
	}
	return c
}

func (r *testRun) close(announced ...int32) {
	r.t.Helper()
	r.must(r.tryAdvance(r.closeCommand(announced...)))
}

// trainUntil runs the rounds up to last with site 0. It keeps each snapshot that the site must store.
func (r *testRun) trainUntil(last uint64) {
	r.t.Helper()
	for r.ClosedRound < last {
		r.join(0)
		if r.NextSnapshot != nil {
			r.keepSnapshot()
		}
		r.contribute(0)
		r.close(0)
	}
}

// formatOpenUploads lists the open uploads as SITE@FIRST_VERSION.
func formatOpenUploads(run *pb.SiteRun) string {
	var words []string
	for _, s := range run.Sites {
		if s.Contribution != nil {
			words = append(words, fmt.Sprintf("%d@%d", s.Index, s.Contribution.FirstVersion))
		}
	}
	if u := run.NextSnapshot; u != nil {
		words = append(words, fmt.Sprintf("snapshot:%d@%d", u.Site, u.FirstVersion))
	}
	return strings.Join(words, " ")
}

// formatHistory lists the rounds of the snapshots, and the range of the stored rounds.
func formatHistory(run *pb.SiteRun) string {
	var snapshots []uint64
	for _, u := range run.Snapshots {
		snapshots = append(snapshots, u.Round)
	}
	if len(run.Rounds) == 0 {
		return fmt.Sprint("snapshots ", snapshots)
	}
	return fmt.Sprintf("snapshots %v, rounds %d-%d", snapshots, run.Rounds[0].Number, LastClosed(run).Number)
}
