package subjobs

import (
	"slices"

	pb "llmos/proto/llmos/v1"
)

// SecretNames returns the sorted references to the secrets that a spec and its inner jobs use.
func SecretNames(spec *pb.JobSpec) (names []string) {
	if spec == nil {
		return nil
	}
	for _, role := range Roles(spec) {
		for _, use := range role.GetSecrets() {
			names = append(names, use.GetSecret())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
