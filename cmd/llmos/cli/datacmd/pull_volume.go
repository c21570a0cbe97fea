package datacmd

import (
	"cmp"
	"context"
	"strconv"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/volumes"
	"llmos/transport/dirtree"
)

// This file downloads a volume.

func (p *pull) findVolume(ctx context.Context, name string) error {
	_, _, err := GetVolume(ctx, p.s, p.conn.Timeout, name, cmp.Or(p.queue, p.s.ContextQueue()))
	return err
}

func (p *pull) pullVolume(ctx context.Context, ref string) error {
	name, text, isNumbered := strings.Cut(ref, "@")
	if isNumbered {
		number, err := strconv.ParseUint(text, 10, 64)
		if err != nil || number == 0 || p.version != 0 {
			return clibase.InvalidInputf("%s does not select one version", fault.Quoted(ref)).
				Hint("use either NAME@VERSION or --version; to list the versions, run: llmos volume ls NAME")
		}
		p.version = number
	}
	view, index, err := getStoredVolume(ctx, p.a, p.s, p.conn.Timeout, name, cmp.Or(p.queue, p.s.ContextQueue()))
	if err != nil {
		return err
	}
	version, err := volumes.SelectVersion(view, p.version)
	if clibase.ConflictAt(err, "version") != "" {
		return fault.From(err).Hint("to download the last stored files, add: --version %d", view.Volume.Version).At("", 0)
	} else if err != nil {
		return err
	}
	p.result.Volume = view.Volume.Definition.Name
	p.result.Version = new(version.GetVersion())
	dest, err := p.selectDir(p.result.Volume)
	if err != nil {
		return err
	}
	tree, err := OpenVolumeVersion(ctx, p.s, version, index)
	if err != nil {
		return err
	}
	return p.download(ctx, tree.SubDir(taskconventions.VolumeDataDir), dest, true)
}

// OpenVolumeVersion returns the entries of a stored version of a volume. A nil version has none.
func OpenVolumeVersion(ctx context.Context, s *clibase.Session, version *pb.ArtifactVersion, index uint64) (*dirtree.Tree, error) {
	if version == nil {
		return &dirtree.Tree{}, nil
	}
	return ReadVersion(ctx, s, version, "", index, dirtree.ReadVolume)
}
