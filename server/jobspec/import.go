package jobspec

import (
	"cmp"
	"path"
	"strconv"
	"strings"

	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

// This file handles inputs that name a URL. The URL is not part of the job spec. Package jobinput
// imports the content, and points the input at the resulting artifact version before the submission.

// maxImportNameBytes leaves space for the queue in the name of an import's artifact.
const maxImportNameBytes = 80

// Schemes that state whether NAME@NUMBER is an artifact version or a job's checkpoint.
const (
	ArtifactScheme   = "artifact://"
	CheckpointScheme = "checkpoint://"
)

var (
	s3Pattern = lazyregexp.New(`(?s)^s3://(?:[^/]*@)?([^/?#]+(?:/.*?)?)(?:\?\w+=[^?]*)?$`)
	// invalidNamePattern matches the text that an element of an artifact name cannot contain.
	invalidNamePattern = lazyregexp.New(`^[.-]|[^A-Za-z0-9._-]`)
)

// Import is an input whose content is at a URL. Until the import, the input refers to the name of the
// content's artifact without the queue.
type Import struct {
	Input *pb.InputSpec
	URL   string
}

// IsArtifact reports whether the URL names an artifact, which needs no import.
func (m Import) IsArtifact() bool { return strings.HasPrefix(m.URL, ArtifactScheme) }

// IsCheckpoint reports whether the URL names a checkpoint. The input's name is then the job, and its
// version is the step.
func (m Import) IsCheckpoint() bool { return strings.HasPrefix(m.URL, CheckpointScheme) }

// Imports returns the file's inputs that name a URL.
func (f *File) Imports() []Import { return f.d.imports }

// ParseInput parses the command-line form of an input, [PATH=]SOURCE. imports has one element if the
// source is a URL.
func ParseInput(text string) (in *pb.InputSpec, imports []Import, err error) {
	dir, source, named := strings.Cut(text, "=")
	if !named || strings.Contains(dir, "://") {
		dir, source = "", text
	}
	in = &pb.InputSpec{}
	imports, err = setInputSource(in, source)
	in.Path = cmp.Or(strings.TrimPrefix(dir, inputsRoot), in.Path)
	return in, imports, err
}

// setInputSource points in at an artifact reference or a URL. For a URL, it also sets the default path,
// and returns the import.
func setInputSource(in *pb.InputSpec, text string) (imports []Import, err error) {
	var name string
	switch bucket := s3Pattern().FindStringSubmatch(text); {
	case importsource.IsHub(text):
		repo, err := importsource.ParseRepo(text)
		if err != nil {
			return nil, err
		}
		name, in.Path = "hf/"+repo.Path(), repo.Name
	case bucket != nil:
		name, in.Path = "s3/"+bucket[1], path.Base(bucket[1])
	case strings.HasPrefix(text, ArtifactScheme):
		in.Artifact, err = ParseArtifact(strings.TrimPrefix(text, ArtifactScheme))
		return []Import{{in, text}}, err
	case strings.HasPrefix(text, CheckpointScheme):
		in.Artifact, err = parseCheckpointInput(strings.TrimPrefix(text, CheckpointScheme))
		return []Import{{in, text}}, err
	case strings.Contains(text, "://"):
		return nil, invalidf("an input URL must have the form hf://ORG/NAME, s3://BUCKET/PREFIX, artifact://NAME or checkpoint://JOB@STEP").Hint("to use another URL, import it first with llmos data push --from")
	default:
		in.Artifact, err = ParseArtifact(text)
		return nil, err
	}
	// Different URLs can share a name, because the source of each version identifies its content.
	parts := strings.FieldsFunc(name[:min(len(name), maxImportNameBytes)], func(r rune) bool { return r == '/' })
	for i, part := range parts {
		parts[i] = invalidNamePattern().ReplaceAllString(part, "_")
	}
	in.Artifact = &pb.ArtifactRef{Name: strings.Join(parts, "/")}
	return []Import{{in, text}}, nil
}

// QueueArtifactName returns the name of an artifact that llmos creates for the jobs of a queue.
func QueueArtifactName(queue, name string) string {
	name = queue + "/" + name
	return strings.TrimSuffix(name[:min(len(name), maxArtifactNameBytes)], "/")
}

// parseCheckpointInput parses JOB@STEP.
func parseCheckpointInput(text string) (*pb.ArtifactRef, error) {
	job, number, _ := strings.Cut(text, "@")
	ref, err := ParseArtifact(job)
	step, stepErr := strconv.ParseUint(number, 10, 63)
	if err != nil || stepErr != nil || ref.Name != job {
		return &pb.ArtifactRef{}, invalidf("a checkpoint input must have the form checkpoint://JOB@STEP").Hint("to list the steps, run: llmos checkpoints JOB")
	}
	ref.Version = step
	return ref, nil
}
