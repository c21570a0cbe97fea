package clienttransfer

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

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
		if e.Size > 0 {
			out = append(out, FileFingerprint{fileSum(m, i), e.Size})
		}
	}
	return out
}

// fileSum identifies the data of a file.
func fileSum(m *chunk.Manifest, file int) [fileSumBytes]byte {
	var sum [sha256.Size]byte
	if m.HasChunkHashes() {
		sum = m.FileSum(file)
	} else {
		sum = sha256.Sum256(fmt.Append(nil, m.Digest(), file))
	}
	return [fileSumBytes]byte(sum[:])
}

func sendFingerprints(m *chunk.Manifest, send func(*pb.ContentPart) error) error {
	for batch := range slices.Chunk(fingerprintFiles(m), filesPerMessage) {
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
	for part, err := range readParts(api.ReadContent(ctx, req)) {
		if err != nil {
			return nil, err
		}
		sums, sizes := part.GetFiles().GetSums(), part.GetFiles().GetSizes()
		for i := range min(len(sums), len(sizes)) {
			f := FileFingerprint{Size: sizes[i]}
			copy(f.Sum[:], sums[i])
			out = append(out, f)
		}
	}
	return out, nil
}
