package access

import (
	pb "llmos/proto/llmos/v1"
)

// This file holds the permission checks for volumes. Package admission decides which jobs can mount one.

// CanListVolume reports whether user may see a volume's name and status.
func CanListVolume(user *User, d *pb.VolumeDefinition) bool {
	if d.Personal {
		return CanUseVolume(user, d)
	}
	return AllowInSubtree(user, ViewJobs, d.Queue)
}

// CanUseVolume reports whether user may read and change a volume's files. A personal volume is open to
// those who could enter its owner's tasks.
func CanUseVolume(user *User, d *pb.VolumeDefinition) bool {
	if d.Personal && !ownsVolume(user, d) {
		return Allow(user, ExecInTasks, d.Queue, "")
	}
	return AllowInSubtree(user, UseData, d.Queue)
}

// CanManageVolume reports whether user may resize, recover or remove a volume.
func CanManageVolume(user *User, d *pb.VolumeDefinition) bool {
	return ownsVolume(user, d) && CanUseVolume(user, d) || Allow(user, ManageJobs, d.Queue, "")
}

func ownsVolume(user *User, d *pb.VolumeDefinition) bool {
	return user != nil && d.Owner == user.ID && !user.limit.GetOtherAuthor()
}
