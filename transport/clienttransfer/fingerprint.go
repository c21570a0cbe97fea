package clienttransfer

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

const (
	filesPerMessage = 20_000 // fingerprints per message
	fileSumBytes    = 16
)

// FileFingerprint identifies a file's content. A node stores files with equal fingerprints only
// once.
type FileFingerprint struct {
	Sum  [fileSumBytes]byte
	Size int64
}

// fingerprintFiles returns a fingerprint for each non-empty file in m. Version 1 manifests have no
// chunk hashes, so their fingerprints match no other file.
func fingerprintFiles(m *chunk.Manifest) (out []FileFingerprint) {
	for i, e := range m.Entries {
		if e.Size == 0 {
			continue
		}
		h := sha256.New()
		for r := m.FileChunks(i); r.From < r.To; r.From++ {
			k := m.Chunk(r.From)
			if k.Sum == (chunk.Sum{}) {
				d := m.Digest()
				h.Write(append(d[:], e.Path...))
			}
			h.Write(k.Sum[:])
		}
		out = append(out, FileFingerprint{[fileSumBytes]byte(h.Sum(nil)[:fileSumBytes]), e.Size})
	}
	return out
}

func sendFingerprints(m *chunk.Manifest, send func(*pb.ContentPart) error) error {
	for files := fingerprintFiles(m); len(files) > 0; {
		batch := files[:min(len(files), filesPerMessage)]
		files = files[len(batch):]
		part := &pb.ContentFiles{}
		for _, f := range batch {
			part.Sums, part.Sizes = append(part.Sums, f.Sum[:]), append(part.Sizes, f.Size)
		}
		if err := send(&pb.ContentPart{Part: &pb.ContentPart_Files{Files: part}}); err != nil {
			return err
		}
	}
	return nil
}

// FetchFingerprints returns the file fingerprints of the content that req selects. req.Files must be set.
func FetchFingerprints(ctx context.Context, api pb.ClusterServiceClient, req *pb.ReadContentRequest) (out []FileFingerprint, err error) {
	stream, err := api.ReadContent(ctx, req)
	if err != nil {
		return nil, fault.Crossed(err, false)
	}
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			return nil, fault.Crossed(err, false)
		}
		sums, sizes := part.GetFiles().GetSums(), part.GetFiles().GetSizes()
		for i := range min(len(sums), len(sizes)) {
			f := FileFingerprint{Size: sizes[i]}
			copy(f.Sum[:], sums[i])
			out = append(out, f)
		}
	}
}
