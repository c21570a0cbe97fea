// Package importsource defines the names of remote content that clients, servers and agents share:
// hf:// URLs, and the sources of the artifact versions that hold imported job inputs.
package importsource

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

const (
	// EndpointEnv is the environment variable that selects a hub other than Hugging Face.
	EndpointEnv = "HF_ENDPOINT"
	// MirrorsEnv is the environment variable of an agent that lists the servers on the cluster's own hosts
	// from which members may import, as comma-separated URLs.
	MirrorsEnv = "LLMOS_IMPORT_MIRRORS"
	// TokenSecret is the name under which a job receives its access token for the hub.
	TokenSecret = "HF_TOKEN"
	// VerifiedPrefix starts the source of an artifact version if a node has confirmed that it
	// downloaded the version from that source. Servers reject any other use of the prefix.
	VerifiedPrefix = "import "

	hubScheme = "hf://"
	// maxSubpathBytes keeps the source of an import within limits.TextBytes.
	maxSubpathBytes = 480
)

// ProofID returns the ID under which a node records that it imported source for an uploader.
func ProofID(uploaderID, source string) string { return source + "\n" + uploaderID }

// Repo is a revision of a repository on a Hugging Face hub, or a part of that revision.
type Repo struct {
	Dataset      bool
	Org, Name    string
	Quantization string // selects GGUF files, such as Q8_0; may be empty
	Revision     string // a branch, a tag or a commit; empty means main
	Subpath      string // a file, a directory or a glob pattern; empty means the whole repository
}

var (
	// The groups are the type, the organization, the name, the quantization, the revision with the
	// path after it, and the path of a URL without a revision.
	repoPattern       = lazyregexp.New(`(?s)^hf://(?:(datasets|models)/)?(\w[\w.-]{0,95})/(\w[\w.-]{0,95})(?::(\w[\w.-]{0,31}))?(?:/?@(.+)|/(.*))?$`)
	revisionPattern   = lazyregexp.New(`^\w[\w./+-]{0,199}$`)
	specialRefPattern = lazyregexp.New(`(?s)^(refs/(?:convert/[\w.-]+|pr/\d+))(?:/(.*))?$`)
	// otherTypePattern matches the URLs of the repository types that llmos does not import.
	otherTypePattern = lazyregexp.New(`^hf://(spaces|buckets|kernels)/[^/@]+/[^@]`)

	revisionUnescaper = strings.NewReplacer("%2F", "/", "%2f", "/", "%2B", "+", "%2b", "+")
)

// IsHub reports whether url has the scheme of a hub repository.
func IsHub(url string) bool { return strings.HasPrefix(url, hubScheme) }

// ParseRepo parses hf://[datasets/|models/]ORG/NAME[@REVISION][/PATH] and
// hf://ORG/NAME:QUANTIZATION[@REVISION]. As in HfFileSystem, a revision ends at the first slash, except
// for refs/pr/N and refs/convert/NAME. See also Repo.AsRevision.
func ParseRepo(url string) (Repo, error) {
	invalid := func(hint string) (Repo, error) {
		return Repo{}, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid Hugging Face repository %s", fault.Quoted(url)).Hint("%s", hint)
	}
	const usage = "use hf://ORG/NAME[@REVISION][/PATH] or hf://datasets/ORG/NAME[@REVISION][/PATH]"
	m := repoPattern().FindStringSubmatch(url)
	if m == nil || m[2] == "datasets" || strings.Contains(m[2]+"/"+m[3]+"/"+m[4], "..") || otherTypePattern().MatchString(url) {
		return invalid(usage)
	}
	r := Repo{Dataset: m[1] == "datasets", Org: m[2], Name: m[3], Quantization: m[4], Subpath: m[6]}
	switch special := specialRefPattern().FindStringSubmatch(m[5]); {
	case m[5] == "":
	case r.Quantization != "":
		r.Revision = m[5]
	case special != nil:
		r.Revision, r.Subpath = special[1], special[2]
	default:
		r.Revision, r.Subpath, _ = strings.Cut(m[5], "/")
	}
	r.Revision = revisionUnescaper.Replace(r.Revision)
	switch {
	case m[5] != "" && !isValidRevision(r.Revision):
		return invalid(usage)
	case r.Quantization != "" && (r.Dataset || r.Subpath != ""):
		return invalid("a quantization applies only to a whole model; use hf://ORG/NAME:QUANTIZATION or hf://ORG/NAME/PATH")
	case len(r.Subpath) > maxSubpathBytes:
		return invalid("the path is too long; use a directory or a pattern")
	case r.Subpath != "" && !isValidSubpath(r.Subpath):
		return invalid(`use a path without control characters, empty elements, "." and ".."`)
	}
	if _, err := compileGlob(r.Subpath); err != nil {
		return invalid(err.Error() + ", as in data/**/*.parquet")
	}
	return r, nil
}

func isValidRevision(revision string) bool {
	return revisionPattern().MatchString(revision) && !strings.Contains(revision, "..")
}

func isValidSubpath(subpath string) bool {
	for element := range strings.SplitSeq(strings.TrimSuffix(subpath, "/"), "/") {
		if element == "" || element == "." || element == ".." {
			return false
		}
	}
	return utf8.ValidString(subpath) && !strings.ContainsFunc(subpath, unicode.IsControl)
}

// AsRevision returns the other meaning of ORG/NAME@a/b, which is the whole repository at the revision
// a/b. ok is false if r has no such meaning.
func (r Repo) AsRevision() (whole Repo, ok bool) {
	whole = r
	whole.Revision, whole.Subpath = r.Revision+"/"+r.Subpath, ""
	return whole, r.Revision != "" && r.Subpath != "" && isValidRevision(whole.Revision)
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
	if special := specialRefPattern().FindStringSubmatch(r.Revision); special != nil && special[2] == "" {
		text += "@" + r.Revision
	} else if r.Revision != "" {
		text += "@" + strings.ReplaceAll(r.Revision, "/", "%2F")
	}
	if r.Subpath != "" {
		text += "/" + r.Subpath
	}
	return text
}
