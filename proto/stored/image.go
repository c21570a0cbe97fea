package stored

import (
	"strings"

	pb "llmos/proto/llmos/v1"
)

// IsSameImage reports whether two nodes have resolved the same image. Container runtimes differ in the rest of a reference.
func IsSameImage(a, b *pb.FoundImage) bool {
	return a.GetId() != "" && a.GetId() == b.GetId() || ImageDigest(a) != "" && ImageDigest(a) == ImageDigest(b)
}

// ImageDigest returns the digest in the reference of an image, or "".
func ImageDigest(image *pb.FoundImage) string {
	_, digest, _ := strings.Cut(image.GetReference(), "@")
	return digest
}
