package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/archive"
	"llmos/test/harness/rig"
)

// measureJoin starts a second server and waits until it is a voter. It then stops both servers and
// verifies that their archives are equal.
func (r *results) measureJoin(ctx context.Context, c *rig.Cluster) error {
	begun := time.Now()
	second, err := c.AddServer(ctx, 1)
	if err != nil {
		return err
	}
	c.Servers = append(c.Servers, second)
	if err := c.WaitReady(ctx); err != nil {
		return err
	}
	if err := waitForQuiescence(ctx, c); err != nil {
		return err
	}
	r.Joined = time.Since(begun).Seconds() - quietPeriod.Seconds()
	var all []archiveDigest
	for _, s := range c.Servers {
		s.Stop(time.Minute)
		path := filepath.Join(s.DataDir, "raft", archive.DBFile)
		if info, err := os.Stat(path); err == nil {
			r.ArchiveMiB = max(r.ArchiveMiB, int(info.Size()>>20))
		}
		k, err := readDigest(path)
		if err != nil {
			return err
		}
		all = append(all, k)
	}
	if all[0].sum != all[1].sum || all[0].header.Jobs != all[1].header.Jobs {
		return fmt.Errorf("the first server has archived %d jobs with hash %x, and the one that joined has %d with %x",
			all[0].header.Jobs, all[0].sum[:8], all[1].header.Jobs, all[1].sum[:8])
	}
	fmt.Fprintf(os.Stderr, "both servers have the same %d archived jobs, with hash %x\n", all[0].header.Jobs, all[0].sum[:8])
	return nil
}

// archiveDigest summarizes the contents of an archive.
type archiveDigest struct {
	header *pb.ArchiveHeader
	sum    [sha256.Size]byte // hash of the archive's export
}

func readDigest(path string) (k archiveDigest, err error) {
	var broken error
	a, err := archive.Open(path, archive.DefaultRetention, func(damage error) { broken = damage })
	if err = errors.Join(err, broken); err != nil {
		return k, err
	}
	sum := sha256.New()
	if k.header, err = a.Header(); err == nil {
		err = a.Export(sum, k.header.Index)
	}
	copy(k.sum[:], sum.Sum(nil))
	return k, errors.Join(err, a.Close())
}
