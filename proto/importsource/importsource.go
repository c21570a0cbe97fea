// Package importsource defines the names of remote content that clients, servers and agents share:
// hf:// URLs, and the sources of the artifact versions that hold imported job inputs.
package importsource

import (
	"strings"

	"llmos/proto/fault"
	"llmos/proto/lazyregexp"
	pb "llmos/proto/llmos/v1"
)

const (
	// EndpointEnv is the environment variable that selects a hub other than Hugging Face.
	EndpointEnv = "HF_ENDPOINT"
	// TokenSecret is the name under which a job receives its access token for the hub.
	TokenSecret = "HF_TOKEN"
	// VerifiedPrefix starts the source of an artifact version if a node has confirmed that it
	// downloaded the version from that source. Servers reject any other use of the prefix.
	VerifiedPrefix = "import "

	hubScheme = "hf://"
)

// ProofID returns the ID under which a node records that it imported source for an uploader.
func ProofID(uploaderID, source string) string { return source + "\n" + uploaderID }

// Repo is a revision of a repository on a Hugging Face hub.
type Repo struct {
	Dataset      bool
	Org, Name    string
	Quantization string // selects GGUF files, such as Q8_0; may be empty
	Revision     string // a branch, a tag or a commit; empty means main
}

var repoPattern = lazyregexp.New(`^hf://(datasets/)?(\w[\w.-]{0,95})/(\w[\w.-]{0,95})(?::(\w[\w.-]{0,31}))?/?(?:@(\w[\w./+-]{0,199}))?$`)

// IsHub reports whether url has the scheme of a hub repository.
func IsHub(url string) bool { return strings.HasPrefix(url, hubScheme) }

// ParseRepo parses hf://[datasets/]ORG/NAME[:QUANTIZATION][@REVISION].
func ParseRepo(url string) (Repo, error) {
	m := repoPattern().FindStringSubmatch(url)
	if m == nil || strings.Contains(url, "..") || m[2] == "datasets" || m[1] != "" && m[4] != "" {
		return Repo{}, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid Hugging Face repository %s", fault.Quoted(url)).
			Hint("use hf://ORG/NAME, hf://ORG/NAME@REVISION or hf://datasets/ORG/NAME")
	}
	return Repo{Dataset: m[1] != "", Org: m[2], Name: m[3], Quantization: m[4], Revision: m[5]}, nil
}

// ID returns ORG/NAME.
func (r Repo) ID() string { return r.Org + "/" + r.Name }

// Path returns the path of the repository's page on the hub, without a leading slash.
func (r Repo) Path() string {
	if r.Dataset {
		return "datasets/" + r.ID()
	}
	return r.ID()
}

// String formats r in the syntax of ParseRepo.
func (r Repo) String() string {
	text := hubScheme + r.Path()
	if r.Quantization != "" {
		text += ":" + r.Quantization
	}
	if r.Revision != "" {
		text += "@" + r.Revision
	}
	return text
}
