package fsm

import (
	"fmt"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file adds the script lines for volumes. A script names a volume of the default queue, and gives
// stored files as one character.

func init() {
	commandBuilders["volume"] = changeVolumeCommand
	commandBuilders["volume-job"] = volumeJobCommand
	commandBuilders["volume-report"] = reportVolumeCommand
	commandBuilders["volume-copy"] = holdVolumeCommand
	queries["volumes"] = showVolumes
}

func (t *scenario) volumeNamed(name string) *pb.Volume {
	return t.fsm.State().FindVolume(name, queueOrDefault(""), "")
}

func volumeContent(files string) *pb.ArtifactVersion {
	return &pb.ArtifactVersion{ManifestSha256: []byte(strings.Repeat(files, 32)), ContentName: taskconventions.VolumeContentName}
}

// changeVolumeCommand parses `volume create|resize|save|recover|rm NAME limit= every= lease= version=`.
func changeVolumeCommand(k *scenario, w scriptLine) *pb.Command {
	v := k.volumeNamed(w.arg(1))
	change := &pb.ChangeVolume{VolumeId: v.GetDefinition().GetId(), User: "ann"}
	limit := w.int64Option("limit", 1<<30)
	version := uint64(w.int64Option("version", 0))
	switch verb := w.arg(0); {
	case verb == "create":
		d := &pb.VolumeDefinition{Name: w.arg(1), Queue: queueOrDefault(w.set["queue"]), LimitBytes: limit}
		change.Change = &pb.ChangeVolume_Create{Create: &pb.NewVolume{Definition: d}}
	case verb == "resize":
		change.Change = &pb.ChangeVolume_LimitBytes{LimitBytes: limit}
	case verb == "save":
		change.Change = &pb.ChangeVolume_Save{Save: &pb.VolumeSave{IntervalMs: w.int64Option("every", 0)}}
	case verb == "recover":
		plan, f := state.PlanVolumeRecovery(k.fsm.State(), v, version)
		if f != nil { // the state machine must reject the request too
			plan = &pb.VolumeRecovery{Version: version}
		}
		plan.Lease = uint64(w.int64Option("lease", int64(plan.Lease)))
		change.Change = &pb.ChangeVolume_Recover{Recover: plan}
	case version != 0:
		change.Change = &pb.ChangeVolume_RemoveVersion{RemoveVersion: version}
	default:
		change.Change = &pb.ChangeVolume_Remove{Remove: true}
	}
	return &pb.Command{Op: &pb.Command_ChangeVolume{ChangeVolume: change}}
}

// volumeJobCommand parses `volume-job NAME VOLUME`, with the options of submit.
func volumeJobCommand(_ *scenario, w scriptLine) *pb.Command {
	command := submitCommand(w)
	command.GetSubmitJob().Spec.Roles[0].Volumes = []*pb.VolumeMount{{Name: w.arg(1)}}
	return command
}

// reportVolumeCommand parses `volume-report NODE VOLUME OUTCOME TASK lease= files= used= error=`, and the
// options seq=, added=, unclean=, request= and recorded=.
func reportVolumeCommand(k *scenario, w scriptLine) *pb.Command {
	report := &pb.ReportVolume{NodeId: w.arg(0), Report: &pb.VolumeReport{
		Definition: k.volumeNamed(w.arg(1)).GetDefinition(),
		Outcome:    pb.VolumeOutcome(pb.VolumeOutcome_value["VOLUME_OUTCOME_"+w.arg(2)]),
		TaskId:     w.arg(3),
		Lease:      uint64(w.int64Option("lease", 0)),
		UsedBytes:  w.int64Option("used", 0),
		Error:      w.set["error"],
	}}
	r := report.Report
	r.Sequence = uint64(w.int64Option("seq", 0))
	r.AddedBytes = w.int64Option("added", r.UsedBytes)
	r.Unclean = w.set["unclean"] != ""
	r.SaveRequest = uint64(w.int64Option("request", 0))
	r.Recorded = w.set["recorded"] != ""
	if r.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_OFFERED {
		r.Generation = 1
	}
	if files := w.set["files"]; files != "" {
		report.Content = volumeContent(files)
	}
	return &pb.Command{Op: &pb.Command_ReportVolume{ReportVolume: report}}
}

// holdVolumeCommand parses `volume-copy NODE VOLUME version= files= lost=`.
func holdVolumeCommand(k *scenario, w scriptLine) *pb.Command {
	d := k.volumeNamed(w.arg(1)).GetDefinition()
	content := volumeContent(w.set["files"])
	return &pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: &pb.HoldArtifact{
		NodeId:         w.arg(0),
		Artifact:       taskconventions.VolumeArtifact(d.Id),
		Version:        uint64(w.int64Option("version", 0)),
		ManifestSha256: content.ManifestSha256,
		Content:        content,
		Lost:           w.set["lost"] != "",
		Provenance:     &pb.ArtifactProvenance{Generation: 1, Owner: d.Owner, Queue: d.Queue, User: d.Owner},
	}}}
}

func showVolumes(s *state.State, _ scriptLine) string {
	return formatLines(s.VolumesAfter(""), func(v *pb.Volume) string {
		status := strings.TrimPrefix(state.StatusOfVolume(s, v).String(), "VOLUME_STATUS_")
		text := fmt.Sprintf("%s %s lease=%d node=%s writer=%s version=%d previous=%d",
			v.Definition.Name, status, v.Lease, v.NodeId, v.Writer.GetTaskId(), v.Version, v.PreviousVersion)
		if v.NeedsRepair {
			text += " needs-repair"
		}
		if v.SavesRequested > 0 || v.SaveError != "" {
			text += fmt.Sprintf(" saves=%d/%d error=%q", v.SavesAnswered, v.SavesRequested, v.SaveError)
		}
		for version := range s.ArtifactVersionsBefore(taskconventions.VolumeArtifact(v.Definition.Id), 0) {
			text += fmt.Sprintf("\n  %d has %c on %s", version.Version, version.ManifestSha256[0], strings.Join(version.NodeIds, ", "))
			text += describeVolumeState(version.Volume)
		}
		return text
	})
}

func describeVolumeState(s *pb.VolumeState) (text string) {
	if s.GetUnclean() {
		text += "; unclean"
	}
	if s.GetSetAside() {
		text += "; set aside"
	}
	if s.GetDeferred() {
		text += "; deferred"
	}
	if s.GetExpiresMs() > 0 {
		text += fmt.Sprintf("; expires after %d h", s.ExpiresMs/3_600_000)
	}
	return text
}
