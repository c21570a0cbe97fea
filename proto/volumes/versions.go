// Package volumes interprets the API's view of a volume. The CLI and the HTTP API share it.
package volumes

import (
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// SelectVersion returns the stored version with the given number, or nil for an empty volume. Number 0
// selects the newest files, which is an error while a node has newer files than the current version.
func SelectVersion(view *pb.VolumeView, number uint64) (*pb.ArtifactVersion, error) {
	v := view.GetVolume()
	name := v.GetDefinition().GetName()
	if number == 0 {
		if err := checkIsStored(view); err != nil {
			return nil, err
		}
		if number = v.GetVersion(); number == 0 {
			return nil, nil
		}
	}
	for _, version := range view.GetVersions() {
		if version.Version == number {
			return version, nil
		}
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "volume %s has no version %d", name, number).
		Hint("to list the versions, run: llmos volume ls %s", name).At("version", 0)
}

func checkIsStored(view *pb.VolumeView) error {
	v := view.GetVolume()
	if v.GetWriter() == nil && view.GetStatus() != pb.VolumeStatus_VOLUME_STATUS_UNCONFIRMED {
		return nil
	}
	err := fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the newest files may not be stored yet: %s", view.GetReason())
	if v.GetVersion() == 0 {
		return err.Hint("%s", view.GetRemedy())
	}
	return err.Hint("to download the last stored files, select version %d", v.Version).At("version", 0)
}
