package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"llmos/proto/util/ctxtime"
	"llmos/test/harness/rig"
)

const (
	pushInterval    = 5 * time.Second
	transferTimeout = 20 * time.Second
)

// artifactClient pushes artifacts during the faults, and verifies them afterward.
type artifactClient struct {
	cluster *rig.Cluster
	acked   []string // names of the artifacts whose push succeeded
}

// run pushes one artifact after another until ctx is done.
func (c *artifactClient) run(ctx context.Context) {
	for n := 0; ctxtime.Sleep(ctx, pushInterval) == nil; n++ {
		name := fmt.Sprint("model-", n)
		pushCtx, cancel := context.WithTimeout(ctx, transferTimeout)
		if file := filepath.Join(c.cluster.Dir, name); os.WriteFile(file, pseudoRandomData(name), 0o644) == nil {
			if _, err := c.cluster.Run(pushCtx, "data", "push", file, name); err == nil {
				c.acked = append(c.acked, name)
			}
		}
		cancel()
	}
}

// check verifies that every acknowledged artifact can be pulled and is intact.
func (c *artifactClient) check(ctx context.Context, r *report) (out []string) {
	dir := filepath.Join(c.cluster.Dir, "pulled")
	for _, name := range c.acked {
		if _, err := c.cluster.Run(ctx, "data", "pull", name, dir); err != nil {
			out = append(out, fmt.Sprintf("pulling acknowledged artifact %s failed, want success: %v", name, err))
		} else if got, err := os.ReadFile(filepath.Join(dir, name)); !bytes.Equal(got, pseudoRandomData(name)) {
			out = append(out, fmt.Sprintf("pulled artifact %s differs from the pushed content (read error: %v), want identical bytes", name, err))
		}
	}
	r.Artifacts = len(c.acked)
	return out
}
