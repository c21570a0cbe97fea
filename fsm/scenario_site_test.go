package fsm

import (
	"cmp"
	"fmt"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file adds these script lines for jobs that train across sites:
//
//	sitejoin TASK ROUND parts= session= weights=
//	sitepart TASK VERSION session= content= size= notfinite=
//	advance JOB keep= drop= close= announced=VERSION,...
//	rounds JOB
func init() {
	commandBuilders["sitejoin"] = func(_ *scenario, w scriptLine) *pb.Command {
		settings := &pb.SiteSettings{Parts: w.int32Option("parts", 1), StepsPerRound: 30, OuterRate: 1, LayoutSha256: contentDigest("")}
		join := &pb.JoinRound{
			Session:       cmp.Or(w.set["session"], "first"),
			Round:         uint64(w.parseNumber("", 0, w.arg(1))),
			Settings:      settings,
			WeightsSha256: contentDigest(w.set["weights"]),
		}
		return changeSiteCommand(w, &pb.SiteChange{Change: &pb.SiteChange_Join{Join: join}})
	}
	commandBuilders["sitepart"] = func(_ *scenario, w scriptLine) *pb.Command {
		part := &pb.AddRoundPart{
			Session:        cmp.Or(w.set["session"], "first"),
			Version:        uint64(w.parseNumber("", 0, w.arg(1))),
			ManifestSha256: contentDigest(cmp.Or(w.set["content"], w.arg(1))),
			SizeBytes:      w.int64Option("size", 100),
			NotFinite:      w.set["notfinite"] != "",
		}
		return changeSiteCommand(w, &pb.SiteChange{Change: &pb.SiteChange_AddPart{AddPart: part}})
	}
	commandBuilders["advance"] = func(_ *scenario, w scriptLine) *pb.Command {
		c := &pb.AdvanceRun{
			JobId:        w.arg(0),
			KeepSnapshot: uint64(w.int64Option("keep", 0)),
			DropSnapshot: uint64(w.int64Option("drop", 0)),
			CloseRound:   uint64(w.int64Option("close", 0)),
		}
		for _, version := range splitList(w.set["announced"]) {
			c.Announced = append(c.Announced, uint64(w.parseNumber("", 0, version)))
		}
		return &pb.Command{Op: &pb.Command_AdvanceRun{AdvanceRun: c}}
	}
	queries["rounds"] = showRounds
}

func changeSiteCommand(w scriptLine, change *pb.SiteChange) *pb.Command {
	return &pb.Command{Op: &pb.Command_ChangeSite{ChangeSite: &pb.ChangeSite{TaskId: w.arg(0), Change: change}}}
}

// showRounds formats a run. It names each upload by its first version.
func showRounds(s *state.State, w scriptLine) string {
	run := s.SiteRun(w.arg(0))
	if run == nil {
		return "no rounds\n"
	}
	var out strings.Builder
	for _, u := range run.Snapshots {
		fmt.Fprintf(&out, "snapshot of round %d: %d\n", u.Round, u.FirstVersion)
	}
	if u := run.NextSnapshot; u != nil {
		fmt.Fprintf(&out, "next snapshot of round %d: %d, %d missing\n", u.Round, u.FirstVersion, u.MissingParts)
	}
	for _, r := range run.Rounds {
		var versions []uint64
		for _, u := range r.Contributions {
			versions = append(versions, u.FirstVersion)
		}
		fmt.Fprintf(&out, "round %d: %v\n", r.Number, versions)
	}
	for _, site := range run.Sites {
		if u := site.Contribution; u != nil {
			fmt.Fprintf(&out, "site %d in round %d: %d, %d missing\n", site.Index, u.Round, u.FirstVersion, u.MissingParts)
		}
	}
	out.WriteString("parts:")
	for v := range s.ArtifactVersions(run.Artifact) {
		fmt.Fprintf(&out, " %d=%s", v.Version, strings.Join(v.NodeIds, "+"))
	}
	return out.String() + "\n"
}
