package datacmd

import (
	"cmp"
	"context"
	"fmt"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file adds volumes to `llmos data du`.

// queueVolumeUsage is the disk usage of the volumes of one queue, without its child queues.
type queueVolumeUsage struct {
	Queue   string `json:"queue"`
	Volumes int    `json:"volumes"`
	Used    int64  `json:"used_bytes"` // size of the files when they were last stored
	Disks   int64  `json:"disk_bytes"` // the last node's directory and all stored copies
}

// fetchVolumeUsage returns the usage of the volumes that the user can see, sorted by queue.
func fetchVolumeUsage(ctx context.Context, s *clibase.Session) ([]queueVolumeUsage, error) {
	usage := []queueVolumeUsage{}
	list, err := ListAllVolumes(ctx, s, "")
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED {
		return usage, nil // the caller may list no volumes
	}
	for _, view := range list.GetVolumes() {
		v := view.Volume
		if len(usage) == 0 || usage[len(usage)-1].Queue != v.Definition.Queue {
			usage = append(usage, queueVolumeUsage{Queue: v.Definition.Queue})
		}
		u := &usage[len(usage)-1]
		u.Volumes++
		u.Used += v.UsedBytes
		if v.NodeId != "" {
			u.Disks += v.UsedBytes
		}
		for i, version := range view.Versions {
			bytes := cmp.Or(version.Volume.GetUsedBytes(), version.SizeBytes)
			if isOldest := i == len(view.Versions)-1; !isOldest && version.Volume != nil { // versions share files
				bytes = version.Volume.AddedBytes
			}
			u.Disks += bytes * int64(len(version.NodeIds))
		}
	}
	return usage, err
}

func showVolumeUsage(a *clibase.App, usage []queueVolumeUsage) {
	if len(usage) == 0 {
		return
	}
	t := &clibase.Table{Header: []string{"QUEUE", "VOLUMES", "USED", "ON DISKS"}, RightAligned: map[int]bool{1: true, 2: true, 3: true}}
	for _, u := range usage {
		t.AddRow(clibase.PlainCell(clibase.SanitizeLine(u.Queue)), clibase.PlainCell(fmt.Sprint(u.Volumes)),
			clibase.PlainCell(humanize.CompactBytes(u.Used)), clibase.PlainCell(humanize.CompactBytes(u.Disks)))
	}
	a.Printf("\n")
	a.PrintTable(t)
}
