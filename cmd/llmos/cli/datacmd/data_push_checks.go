package datacmd

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
)

// This file checks that the flags of `llmos data push` apply to the data and the artifact.

// sha256Flag is the value of --sha256. It is empty if the flag is not set.
type sha256Flag []byte

// String, Set and Type implement pflag.Value.
func (f *sha256Flag) String() string { return hex.EncodeToString(*f) }

func (f *sha256Flag) Set(text string) (err error) {
	if *f, err = hex.DecodeString(text); err != nil || text != "" && len(*f) != sha256.Size {
		return errors.New("a SHA-256 checksum must be 64 hexadecimal digits, as printed by sha256sum")
	}
	return nil
}

func (f *sha256Flag) Type() string { return "CHECKSUM" }

// verifyLocalChecksum checks that files is a single file with the checksum want. An empty want skips
// the check. The function reads the chunks of the manifest, so the check covers exactly the bytes to
// upload, even if the file changes.
func verifyLocalChecksum(ctx context.Context, path string, files *chunk.LocalFiles, want []byte) error {
	if len(want) == 0 {
		return nil
	}
	m := files.Manifest()
	if m.Entries[0].Dir {
		return clibase.InvalidInputf("--sha256 checks a single file, and %s is a directory", path).Hint("push one file, or omit --sha256")
	}
	sum := sha256.New()
	var data []byte
	for i := range m.NumChunks() {
		err := ctx.Err()
		if err == nil {
			data, err = files.ReadChunk(i, data)
		}
		if err != nil {
			return clienttransfer.WrapPushError(path, err)
		}
		sum.Write(data)
	}
	if got := sum.Sum(nil); !bytes.Equal(got, want) {
		return clibase.InvalidInputf("the SHA-256 checksum of %s is %x, but --sha256 is %x", path, got, want).Hint("nothing was pushed; check that the file is complete and is the intended version")
	}
	return nil
}

// rejectExcludedFile returns an error if files is a single file that matches --exclude. Patterns
// apply only inside a directory.
func rejectExcludedFile(path string, files *chunk.LocalFiles, exclude []string) error {
	top := files.Manifest().Entries[0]
	skip, err := dirtree.NewExcludeFilter(exclude)
	if skip != nil && !top.Dir && skip(top.Path, false) {
		return clibase.InvalidInputf("--exclude matches %s, which is the only file to push", path).
			Hint("push another path, or change --exclude")
	}
	return err
}

// checkArtifactQueue returns an error if queue is set and the artifact exists with another sharing
// setting. The servers apply the queue only to a new artifact, so the new version would not be
// restricted as requested.
func checkArtifactQueue(ctx context.Context, s *clibase.Session, timeout time.Duration, name, asQueue, queue string) error {
	// The Python SDK pushes QUEUE/functions with --queue, also after a user has shared that artifact.
	if queue == "" || name == queue+"/functions" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	list, err := ListArtifacts(ctx, s, name, asQueue)
	if clibase.ExitCodeByKind[fault.Kind(err)] == clibase.ExitUnavailable {
		return s.DiagnoseError(err)
	}
	// After any other error, the artifact is new or the servers reject the new version.
	for _, view := range list.GetArtifacts() {
		if cmp.Or(view.GetArtifact().GetQueue(), "/") != queue {
			return clibase.InvalidInputf("--queue applies only to a new artifact, and %s exists with another sharing setting", name).
				Hint("omit --queue, or first run: llmos data share %s --queue %s", name, queue)
		}
	}
	return nil
}
