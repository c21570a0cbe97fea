package datacmd

import (
	"context"
	"sync"

	"golang.org/x/sync/errgroup"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/clienttransfer"
)

// This file computes the disk usage of artifacts for `llmos data du`. A node stores identical files
// once, even across versions and artifacts, so identical files are counted once.

const maxConcurrentManifestFetches = 8

// artifactUsage is the disk usage of all versions of an artifact. Identical files count once.
type artifactUsage struct {
	Name     string `json:"name"`
	Owner    string `json:"owner"`
	Versions int    `json:"versions"`
	Own      int64  `json:"own_bytes"`    // bytes in files unique to this artifact
	Shared   int64  `json:"shared_bytes"` // bytes in files that other artifacts also contain
	Disks    int64  `json:"disk_bytes"`   // bytes summed over all nodes
}

// diskUsage is the disk usage of all artifacts.
type diskUsage struct {
	Artifacts []artifactUsage  `json:"artifacts"`
	Total     int64            `json:"total_bytes"`       // bytes in distinct files
	Nodes     map[string]int64 `json:"node_bytes"`        // bytes by node ID
	Unknown   int              `json:"unlisted_versions"` // versions without a file list; each counts as one unique file

	Volumes []queueVolumeUsage `json:"volumes"`
}

// computeDiskUsage sums the disk usage of the listed artifacts. The files function returns the file
// list of a version.
func computeDiskUsage(ctx context.Context, list []*pb.ArtifactView, files func(context.Context, *pb.ArtifactVersion) ([]clienttransfer.FileFingerprint, error)) *diskUsage {
	u := &diskUsage{Artifacts: []artifactUsage{}, Nodes: map[string]int64{}}
	known := u.fetchFileLists(ctx, list, files)
	artifacts := map[clienttransfer.FileFingerprint]int{} // number of artifacts that contain each file
	placed := map[placedFile]bool{}
	distinct := make([]map[clienttransfer.FileFingerprint]bool, len(list))
	for i, v := range list {
		a := artifactUsage{Name: v.GetArtifact().GetName(), Owner: v.GetArtifact().GetOwner(), Versions: len(v.Versions)}
		distinct[i] = map[clienttransfer.FileFingerprint]bool{}
		onDisks := map[placedFile]bool{}
		for _, one := range v.Versions {
			for _, f := range known[string(one.ManifestSha256)] {
				distinct[i][f] = true
				for _, node := range one.NodeIds {
					onDisks[placedFile{node, f}] = true
				}
			}
		}
		for f := range distinct[i] {
			artifacts[f]++
		}
		for f := range onDisks {
			a.Disks += f.Size
			placed[f] = true
		}
		u.Artifacts = append(u.Artifacts, a)
	}
	for i, files := range distinct {
		for f := range files {
			if artifacts[f] > 1 {
				u.Artifacts[i].Shared += f.Size
			} else {
				u.Artifacts[i].Own += f.Size
			}
		}
	}
	for f := range artifacts {
		u.Total += f.Size
	}
	for f := range placed {
		u.Nodes[f.node] += f.Size
	}
	return u
}

// placedFile is a file on one node.
type placedFile struct {
	node string
	clienttransfer.FileFingerprint
}

// fetchFileLists fetches the file lists of all versions concurrently and returns the lists by
// manifest digest.
func (u *diskUsage) fetchFileLists(ctx context.Context, list []*pb.ArtifactView, files func(context.Context, *pb.ArtifactVersion) ([]clienttransfer.FileFingerprint, error)) map[string][]clienttransfer.FileFingerprint {
	known := map[string][]clienttransfer.FileFingerprint{}
	var mu sync.Mutex
	var all errgroup.Group
	all.SetLimit(maxConcurrentManifestFetches)
	asked := map[string]bool{}
	for _, v := range list {
		for _, one := range v.Versions {
			digest := string(one.ManifestSha256)
			if asked[digest] || one.SizeBytes == 0 {
				continue
			}
			asked[digest] = true
			all.Go(func() error {
				got, err := files(ctx, one)
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					u.Unknown++
					placeholder := clienttransfer.FileFingerprint{Size: one.SizeBytes}
					copy(placeholder.Sum[:], digest)
					got = []clienttransfer.FileFingerprint{placeholder}
				}
				known[digest] = got
				return nil
			})
		}
	}
	_ = all.Wait() // no call fails
	return known
}
