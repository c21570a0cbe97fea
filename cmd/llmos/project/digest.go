package project

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
)

// ContentDigest returns a digest that is equal for all checkouts of the same files. It covers the names,
// the contents and the executable bits, and omits what depends on the umask or on empty directories. If
// keep is not nil, the digest covers only the paths for which keep returns true.
func (s *Snapshot) ContentDigest(ctx context.Context, keep func(name string) bool) ([]byte, error) {
	const ownerExecutes = 0o100
	sum := sha256.New()
	for _, e := range s.Listing.Entries {
		if e.Mode.IsDir() || keep != nil && !keep(e.Path) {
			continue
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		_, _ = fmt.Fprintf(sum, "%q %q %t %d\n", e.Path, e.Link, e.Mode&ownerExecutes != 0, e.Size)
		if e.Size == 0 {
			continue
		}
		f, err := e.Open()
		if err != nil {
			return nil, err
		}
		_, err = io.Copy(sum, io.LimitReader(f, e.Size))
		_ = f.Close()
		if err != nil {
			return nil, err
		}
	}
	return sum.Sum(nil), nil
}
