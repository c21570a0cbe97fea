package rounds

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
)

// This file applies the requests of sites. Each function changes a record that Edit has returned.

const (
	maxSessionBytes  = 64
	maxGraceMS       = 7 * 24 * 3600 * 1000
	maxStepsPerRound = 1 << 30
	maxFirstStep     = 1 << 53
	maxOuterRate     = 100
)

// Edit returns a copy of a run that the functions of this package can change. The copy shares the closed
// rounds and the snapshots, which never change.
func Edit(run *pb.SiteRun) *pb.SiteRun {
	next := &pb.SiteRun{}
	run.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		next.ProtoReflect().Set(field, value)
		return true
	})
	next.Snapshots = slices.Clone(run.Snapshots)
	next.NextSnapshot = proto.CloneOf(run.NextSnapshot)
	next.Rounds = slices.Clone(run.Rounds)
	next.Sites = nil
	for _, s := range run.Sites {
		next.Sites = append(next.Sites, proto.CloneOf(s))
	}
	return next
}

// Continue returns a run without a job and without sites that starts from the last closed round of source.
func Continue(source *pb.SiteRun) *pb.SiteRun {
	snapshot := NewestSnapshot(source)
	run := &pb.SiteRun{NextVersion: source.NextVersion, Settings: source.Settings, ClosedRound: source.ClosedRound, Step: source.Step}
	run.Snapshots = []*pb.SiteUpload{snapshot}
	run.Rounds = slices.Clone(source.Rounds)
	dropRoundsBeforeSnapshots(run)
	return run
}

// A Caller is the attempt that makes a request.
type Caller struct {
	Site  int32
	JobID string
	Epoch uint64
}

func newFault(kind pb.ErrorKind, hint, format string, args ...any) *pb.Fault {
	return &pb.Fault{Kind: kind, Message: fmt.Sprintf(format, args...), Hint: hint}
}

// Join makes the open round wait for a site, and reserves the site's uploads. It reserves nothing if the
// request is for another round. The site then finds in the record which rounds it has missed.
func Join(run *pb.SiteRun, by Caller, req *pb.JoinRound, nowMS int64) *pb.Fault {
	if f := checkJoin(req); f != nil {
		return f
	}
	if f := adoptSettings(run, req.Settings); f != nil {
		return f
	}
	at, isKnown := searchSite(run, by.Site)
	if !isKnown && len(run.Sites) >= MaxSites {
		return newFault(pb.ErrorKind_ERROR_KIND_LIMIT, "use an array with fewer indices", "a run can have at most %d sites", MaxSites)
	}
	if req.Round != run.ClosedRound+1 {
		if isKnown && run.Sites[at].Session != req.Session { // the site's processes have restarted and lost their weights
			run.Sites[at].Session = ""
			run.Sites[at].Awaited = false
		}
		return nil
	}
	if !isKnown {
		run.Sites = slices.Insert(run.Sites, at, &pb.Site{Index: by.Site})
	}
	s := run.Sites[at]
	isSameSession := s.Session == req.Session && s.Epoch == by.Epoch
	if isSameSession && s.LeftOutRound >= s.JoinedRound { // a preemption is not the site's fault
		s.MissedRounds++
	}
	if next := run.NextSnapshot; next != nil && next.Site == s.Index && !IsComplete(next) {
		hasOtherWeights := next.Round == run.ClosedRound && !bytes.Equal(next.WeightsSha256, req.WeightsSha256)
		if !isSameSession || hasOtherWeights { // the site will not finish that snapshot
			run.NextSnapshot = nil
			run.NeedsSnapshot = true
		}
	}
	if !isSameSession || !bytes.Equal(s.Contribution.GetWeightsSha256(), req.WeightsSha256) {
		s.Contribution = reserve(run, s.Index, req.Round, run.Settings.Parts, req.WeightsSha256)
		s.JoinedMs = nowMS
	}
	s.JobId = by.JobID
	s.Epoch = by.Epoch
	s.Session = req.Session
	s.GraceMs = req.GraceMs
	s.JoinedRound = req.Round
	s.Awaited = true
	if storesSnapshot(run, s) {
		run.NextSnapshot = reserve(run, s.Index, run.ClosedRound, run.Settings.Parts+1, req.WeightsSha256)
		run.NeedsSnapshot = false
		if len(run.Snapshots) == 0 {
			run.Step = req.FirstStep
		}
	}
	return nil
}

func checkJoin(req *pb.JoinRound) *pb.Fault {
	invalid := func(format string, args ...any) *pb.Fault {
		return newFault(pb.ErrorKind_ERROR_KIND_INVALID, "", format, args...)
	}
	s := req.GetSettings()
	switch {
	case req.Session == "" || len(req.Session) > maxSessionBytes:
		return invalid("the session must be from 1 to %d bytes long", maxSessionBytes)
	case len(req.WeightsSha256) != sha256.Size || len(s.GetLayoutSha256()) != sha256.Size:
		return invalid("the digests of the weights and of the layout must be %d bytes long", sha256.Size)
	case s.Parts < 1 || s.Parts > MaxParts:
		return invalid("a site has %d processes, but must have from 1 to %d", s.Parts, MaxParts)
	case s.StepsPerRound < 1 || s.StepsPerRound > maxStepsPerRound:
		return invalid("a round has %d steps, but must have from 1 to %d", s.StepsPerRound, maxStepsPerRound)
	case !(s.OuterRate > 0 && s.OuterRate <= maxOuterRate):
		return invalid("the outer rate is %v, but must be above 0 and at most %d", s.OuterRate, maxOuterRate)
	case !(s.OuterMomentum >= 0 && s.OuterMomentum < 1):
		return invalid("the outer momentum is %v, but must be at least 0 and below 1", s.OuterMomentum)
	case req.FirstStep < 0 || req.FirstStep > maxFirstStep:
		return invalid("the first step is %d, but must be from 0 to %d", req.FirstStep, maxFirstStep)
	case req.GraceMs < 0 || req.GraceMs > maxGraceMS:
		return invalid("the grace period must be at most 7 days")
	}
	return nil
}

// adoptSettings lets a site choose the settings of a run that has no weights yet. The first site of a
// continued run can change the length of a round, on which the stored rounds do not depend.
func adoptSettings(run *pb.SiteRun, settings *pb.SiteSettings) *pb.Fault {
	if proto.Equal(run.Settings, settings) {
		return nil
	}
	withOldLength := proto.CloneOf(settings)
	withOldLength.StepsPerRound = run.Settings.GetStepsPerRound()
	changesOnlyLength := len(run.Sites) == 0 && proto.Equal(run.Settings, withOldLength)
	if (len(run.Snapshots) > 0 || run.NextSnapshot != nil) && !changesOnlyLength {
		return newFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "use the same model, number of processes and settings in all sites",
			"the site differs from the other sites of %s", run.JobId)
	}
	run.Settings = settings
	for _, s := range run.Sites {
		s.Contribution = nil
	}
	return nil
}

func reserve(run *pb.SiteRun, site int32, round uint64, parts int32, weights []byte) *pb.SiteUpload {
	u := &pb.SiteUpload{Site: site, Round: round, FirstVersion: run.NextVersion, MissingParts: parts, WeightsSha256: weights}
	run.NextVersion += uint64(parts)
	return u
}

// storesSnapshot reports whether a joining site must store a snapshot. A site that has missed the last round
// is probably slow, so a member stores the snapshot.
func storesSnapshot(run *pb.SiteRun, s *pb.Site) bool {
	newest := NewestSnapshot(run)
	switch {
	case run.NextSnapshot != nil:
		return false
	case newest == nil:
		return true
	case newest.Round == run.ClosedRound:
		return false
	case s.MemberRound != run.ClosedRound && len(LastClosed(run).GetContributions()) > 0:
		return false
	}
	return run.NeedsSnapshot || run.ClosedRound >= newest.Round+SnapshotInterval
}

// AddPart counts a part that is not recorded yet, and returns the part's position in its upload.
func AddPart(run *pb.SiteRun, by Caller, req *pb.AddRoundPart, nowMS int64) (part int32, f *pb.Fault) {
	s := FindSite(run, by.Site)
	var u *pb.SiteUpload
	switch next := run.NextSnapshot; {
	case s == nil || s.Session != req.Session || s.Epoch != by.Epoch:
	case s.Contribution != nil && ContributionSpan(run, s.Contribution).Contains(req.Version):
		u = s.Contribution
		u.NotFinite = u.NotFinite || req.NotFinite
	case next != nil && next.Site == s.Index && SnapshotSpan(run, next).Contains(req.Version):
		u = next
	}
	if u == nil {
		return 0, newFault(pb.ErrorKind_ERROR_KIND_OUTDATED, "apply the closed rounds, and join the open round",
			"site %d has no open upload with part %d", by.Site, req.Version)
	}
	u.SizeBytes += req.SizeBytes
	u.MissingParts--
	if u.MissingParts == 0 {
		u.CompletedMs = nowMS
	}
	return int32(req.Version - u.FirstVersion), nil
}
