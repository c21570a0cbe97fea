package fsm

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
)

// This file makes the versions of an array's output one record. All versions of a record have the same pin and
// the same number of copies, and the record's tags are at its newest version. Any other version is a record of
// its own.

// recordOf returns the versions of the record to which v belongs, oldest first.
func (a *applier) recordOf(v *pb.ArtifactVersion) []*pb.ArtifactVersion {
	if v.ArrayPart == nil || !a.txn.Supports(stateversion.ArrayRecords) {
		return []*pb.ArtifactVersion{v}
	}
	isOther := func(other *pb.ArtifactVersion) bool { return arrayoutput.ID(other) != arrayoutput.ID(v) }
	return slices.DeleteFunc(a.txn.ArtifactVersions(v.Artifact), isOther)
}

// groupRecords divides versions into records.
func (a *applier) groupRecords(versions []*pb.ArtifactVersion) [][]*pb.ArtifactVersion {
	if !a.txn.Supports(stateversion.ArrayRecords) {
		return slices.Collect(slices.Chunk(versions, 1))
	}
	return arrayoutput.Records(versions)
}

// isRecordRetained reports whether one of a record's versions must not be deleted automatically.
func (a *applier) isRecordRetained(artifact *pb.Artifact, record []*pb.ArtifactVersion) bool {
	return slices.ContainsFunc(record, func(v *pb.ArtifactVersion) bool { return a.retentionReason(artifact, v) != "" })
}

// joinRecord copies the settings of an array's record to a new version of that record.
func (a *applier) joinRecord(next *pb.ArtifactVersion) {
	if record := a.recordOf(next); len(record) > 0 {
		newest := record[len(record)-1]
		next.Pin = newest.Pin
		next.Copies = newest.Copies
	}
}

// changeRecord stores a copy of each of a record's versions, to which it has applied change.
func (a *applier) changeRecord(record []*pb.ArtifactVersion, change func(*pb.ArtifactVersion)) {
	for _, v := range record {
		next := state.CopyArtifactVersion(v)
		change(next)
		a.txn.PutArtifactVersion(next)
	}
}

// migrateArrayOutputs extends the pin, the copies and the tags of single indices to their whole output. artifact
// must be a mutable copy.
func (a *applier) migrateArrayOutputs(artifact *pb.Artifact) {
	artifact.Tags = slices.Clone(artifact.Tags)
	for _, record := range a.groupRecords(a.txn.ArtifactVersions(artifact.Name)) {
		if len(record) == 1 {
			continue
		}
		var pin *pb.ArtifactPin
		var copies int32
		for _, v := range record {
			pin = cmp.Or(pin, v.Pin)
			copies = max(copies, v.Copies)
		}
		if copies > 0 && slices.ContainsFunc(record, func(v *pb.ArtifactVersion) bool { return v.Copies == 0 }) {
			copies = max(copies, state.DefaultReplicaCount) // no index loses a copy
		}
		if pin != nil || copies > 0 {
			a.changeRecord(record, func(v *pb.ArtifactVersion) {
				v.Pin = cmp.Or(v.Pin, pin)
				v.Copies = copies
			})
		}
		newest := record[len(record)-1]
		for i, tag := range artifact.Tags {
			tagged := a.txn.ArtifactVersion(artifact.Name, tag.Version)
			if arrayoutput.ID(tagged) != arrayoutput.ID(newest) || tag.Name == tagged.GetArrayPart().GetTag() {
				continue
			}
			artifact.Tags[i] = &pb.ArtifactTag{Name: tag.Name, Version: newest.Version}
			a.addEvent("artifact.tag_extended", "", "", "", "%s:%s now selects the whole output of job array %s, and not only %[1]s@%[4]d",
				artifact.Name, tag.Name, arrayoutput.ID(newest), tag.Version)
		}
	}
}
