package rig

import (
	"context"
	"errors"
	"os"
	"path/filepath"
)

// StartTemp starts a cluster in a temporary directory, for a benchmark or demo. bin is the
// directory of the binaries. The returned function stops the cluster and removes the temporary
// directory.
func StartTemp(ctx context.Context, bin string, cfg Config) (*Cluster, func(), error) {
	bin, err := filepath.Abs(bin)
	if err != nil {
		return nil, nil, err
	}
	dir, err := os.MkdirTemp("", "llmos-")
	if err != nil {
		return nil, nil, err
	}
	cfg.Bin, cfg.Dir = bin, dir
	cluster, err := Start(ctx, cfg)
	if err != nil {
		return nil, nil, errors.Join(err, os.RemoveAll(dir))
	}
	return cluster, func() { cluster.Close(); _ = os.RemoveAll(dir) }, nil
}
