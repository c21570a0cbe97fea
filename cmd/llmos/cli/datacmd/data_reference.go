package datacmd

import (
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// parseArtifactArg parses the artifact reference in an argument of a data command. The reference
// can have the prefix artifact://, like a job's input.
func parseArtifactArg(arg string) (*pb.ArtifactRef, error) {
	arg = strings.TrimPrefix(arg, jobspec.ArtifactScheme)
	if strings.Contains(arg, "://") {
		return nil, clibase.InvalidInputf("the argument is a URL, but this command requires an artifact").Hint("use a reference such as llama:v3 or artifact://llama@7; to list the artifacts, run: llmos data ls")
	}
	return jobspec.ParseArtifact(arg)
}
