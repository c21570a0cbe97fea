package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"llmos/test/harness/wait"
)

// rotateKeys starts a rotation of the gossip key or the CA. The rotation continues during the
// following faults. A rotation that is still in progress also counts, because it has been exposed
// to even more faults.
func (in *injector) rotateKeys() (func() error, error) {
	ctx, cancel := context.WithTimeout(context.Background(), settleTimeout)
	defer cancel()
	key := "gossip"
	if in.rng.IntN(2) == 0 {
		key = "ca"
	}
	// The command fails while the cluster has no leader.
	err := wait.Poll(ctx, func() error {
		_, err := in.cluster.Run(ctx, "keys", "rotate", key, "--keep", "0s")
		if err != nil && strings.Contains(err.Error(), "is already being rotated") {
			return nil
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return noopHeal, nil
}

// checkKeyRotation verifies that any key rotation completes once all members are running.
func (c *checker) checkKeyRotation(ctx context.Context) []string {
	err := wait.Poll(ctx, func() error {
		out, err := c.cluster.Run(ctx, "keys")
		if err == nil && strings.Contains(out, "rotating the ") {
			return errors.New(out)
		}
		return err
	})
	if err != nil {
		return []string{fmt.Sprintf("the key rotation did not complete: %v", err)}
	}
	return nil
}
