package jobspec

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

const (
	maxArtifactNameBytes = 120 // leaves space for the suffix that per-rank outputs append
	maxTagBytes          = 120
	minDigestDigits      = 8
	inputsRoot           = "/inputs/" // optional prefix for input paths in job files; stands for LLMOS_INPUTS
	artifactHint         = "use an artifact reference such as llama, llama:v3, llama@7 or llama@sha256:DIGEST"
)

var (
	artifactPattern = lazyregexp.New(`^[A-Za-z0-9_][A-Za-z0-9._-]*(/[A-Za-z0-9_][A-Za-z0-9._-]*)*$`)
	tagPattern      = lazyregexp.New(`^[A-Za-z0-9_][A-Za-z0-9._-]*$`)
)

// inputLayoutNames has the name of each pb.InputLayout.
var inputLayoutNames = []string{"", "merged", "by-index"}

// ParseArtifact parses an artifact reference: llama (latest version), llama:v3 (tag), llama@7
// (version number) or llama@sha256:3fa9... (content digest).
func ParseArtifact(text string) (*pb.ArtifactRef, error) {
	name, version, numbered := strings.Cut(text, "@")
	name, tag, tagged := strings.Cut(name, ":")
	ref := &pb.ArtifactRef{Name: name, Tag: tag}
	switch {
	case len(name) > maxArtifactNameBytes || !artifactPattern().MatchString(name):
		return nil, invalidf("invalid artifact name %s", quoteInput(name)).
			Hint("use at most %d letters, digits and . _ -, with / between path segments", maxArtifactNameBytes)
	case tagged && (len(tag) > maxTagBytes || !tagPattern().MatchString(tag)):
		return nil, invalidf("invalid artifact tag %s", quoteInput(tag)).Hint("use letters, digits and . _ -, such as v3")
	case tagged && numbered:
		return nil, invalidf("artifact reference %s has both a tag and a version", quoteInput(text)).Hint(artifactHint)
	case !numbered:
		return ref, nil
	}
	if digits, is := strings.CutPrefix(version, "sha256:"); is {
		digest, err := hex.DecodeString(digits)
		if err != nil || len(digits) < minDigestDigits || len(digest) > 32 {
			return nil, invalidf("invalid artifact digest %s", quoteInput(digits)).Hint("use an even number of hexadecimal digits, from %d to 64", minDigestDigits)
		}
		ref.ManifestSha256 = digest
		return ref, nil
	}
	n, err := strconv.ParseUint(version, 10, 63)
	if err != nil || n == 0 {
		return nil, invalidf("invalid artifact version %s", quoteInput(version)).Hint(artifactHint)
	}
	ref.Version = n
	return ref, nil
}

// FormatArtifact formats ref in the syntax of ParseArtifact.
func FormatArtifact(ref *pb.ArtifactRef) string {
	switch {
	case ref.GetTag() != "":
		return ref.Name + ":" + ref.Tag
	case ref.GetVersion() != 0:
		return fmt.Sprintf("%s@%d", ref.Name, ref.Version)
	case len(ref.GetManifestSha256()) > 0:
		return fmt.Sprintf("%s@sha256:%x", ref.Name, ref.ManifestSha256)
	}
	return ref.GetName()
}

// forEachItem calls read for each item of a list. A value that is not a list is treated as a list
// with one item. what describes a valid item, for error hints.
func (d *decoder) forEachItem(n *yamlNode, field, what string, read func(n *yamlNode, field string)) {
	if n.kind != kindList {
		read(n, field)
		return
	}
	for i, item := range n.items {
		at := fmt.Sprintf("%s[%d]", field, i)
		d.lines[at] = item.line
		if item.kind == kindNull {
			d.addErrorf(at, item.line, "the list entry is empty").Hint("specify %s, or remove the line", what)
			continue
		}
		read(item, at)
	}
}

func (d *decoder) decodeInputs(n *yamlNode, field string, into *[]*pb.InputSpec) {
	d.forEachItem(n, field, "an artifact such as llama:v3", func(n *yamlNode, at string) {
		in := &pb.InputSpec{}
		*into = append(*into, in)
		if n.kind != kindMapping {
			d.decodeInputSource(n, at, in)
			return
		}
		var dir, shard, use, layout string
		d.decodeMapping(n, at+".", []fieldRule{
			{"artifact", func(n *yamlNode, field string) { d.decodeInputSource(n, field, in) }},
			{"path", d.stringReader(&dir)},
			{"shard", d.enumReader(&shard, "by-rank", "none")},
			{"use", d.enumReader(&use, inputUseNames...)},
			{"layout", d.enumReader(&layout, inputLayoutNames[1:]...)},
		})
		in.Layout = pb.InputLayout(max(slices.Index(inputLayoutNames, layout), 0))
		in.Use = pb.InputUse(max(slices.Index(inputUseNames, use), 0))
		in.Path = cmp.Or(strings.TrimPrefix(dir, inputsRoot), in.Path)
		if shard == "by-rank" {
			in.Shard = pb.InputShard_INPUT_SHARD_BY_RANK
		}
		if _, present := d.lines[at+".artifact"]; !present && !slices.Contains(d.invalidFields, at+".artifact") {
			d.addErrorf(at, n.line, "the input has no artifact field").Hint("add a field such as artifact: llama:v3; to list the artifacts, run: llmos data ls")
		}
	})
}

func (d *decoder) decodeInputSource(n *yamlNode, field string, in *pb.InputSpec) {
	var text string
	d.stringReader(&text)(n, field)
	if text == "" {
		return
	}
	imports, err := setInputSource(in, text)
	if err != nil {
		d.addParseError(n, field, err)
	}
	d.imports = append(d.imports, imports...)
}

func (d *decoder) decodeOutputs(n *yamlNode, field string, r *pb.RoleSpec) {
	d.forEachItem(n, field, "{path: out, artifact: my-model}", func(n *yamlNode, at string) {
		out, ranks, copies := &pb.OutputSpec{}, "", ""
		r.Outputs = append(r.Outputs, out)
		if n.kind != kindMapping {
			d.addTypeError(n, at, "a mapping such as {path: out, artifact: my-model}")
			return
		}
		d.decodeMapping(n, at+".", []fieldRule{{"path", d.stringReader(&out.Path)}, {"artifact", d.stringReader(&out.Artifact)}, {"tag", d.stringReader(&out.Tag)},
			{"ranks", d.enumReader(&ranks, "all", "first", "each")}, {"copies", d.enumReader(&copies, "together", "each")},
			{"size", d.quantityReader(&out.SizeBytes, ParseBytes)},
			{"keep", d.quantityReader(&out.KeepMs, ParseDuration)}})
		out.ByCopy = copies == "each"
		if name, tag, tagged := strings.Cut(out.Artifact, ":"); tagged && out.Tag == "" {
			out.Artifact, out.Tag = name, tag
		}
		switch ranks {
		case "first":
			out.Ranks = pb.OutputRanks_OUTPUT_RANKS_FIRST
		case "each":
			out.Ranks = pb.OutputRanks_OUTPUT_RANKS_EACH
		}
	})
}

// checkInputsAndOutputs validates the input and output artifacts of a role.
func (vl *validator) checkInputsAndOutputs(field string, r *pb.RoleSpec) {
	if len(r.Inputs) > limits.Inputs || len(r.Outputs) > limits.Outputs {
		vl.addErrorf(field+".inputs", "the role has %d inputs and %d outputs; the limits are %d inputs and %d outputs", len(r.Inputs), len(r.Outputs), limits.Inputs, limits.Outputs)
		return
	}
	taken := []string{}
	for i, in := range r.Inputs {
		at := fmt.Sprintf("%s.inputs[%d]", field, i)
		if _, err := ParseArtifact(FormatArtifact(in.GetArtifact())); err != nil {
			vl.addErrorf(at+".artifact", "invalid artifact reference %s", quoteInput(FormatArtifact(in.GetArtifact()))).Hint(artifactHint)
			continue
		}
		vl.checkInputUse(at+".use", r, in)
		where := inputRelativePath(in)
		if !isLocalSubpath(where) {
			vl.addErrorf(at+".path", "input path %s is outside the inputs directory", quoteInput(in.Path)).
				Hint("use a path inside the inputs directory, such as model or /inputs/model; tasks find that directory in $LLMOS_INPUTS")
			continue
		}
		for _, other := range taken {
			if other == where || strings.HasPrefix(other, where+"/") || strings.HasPrefix(where, other+"/") {
				vl.addErrorf(at+".path", "two inputs overlap at path %s", quoteInput(where)).Hint("set a different path for one of the inputs")
			}
		}
		taken = append(taken, where)
	}
	names := map[string]bool{}
	for i, out := range r.Outputs {
		at := fmt.Sprintf("%s.outputs[%d]", field, i)
		ref, err := ParseArtifact(out.Artifact)
		switch {
		case out.Artifact == "":
			vl.addErrorf(at+".artifact", "the output has no artifact field").Hint("set the name under which to store the output, such as artifact: my-model")
		case err != nil || ref.Version != 0 || len(ref.ManifestSha256) > 0 || ref.Tag != "":
			vl.addErrorf(at+".artifact", "invalid artifact name %s", quoteInput(out.Artifact)).Hint("use letters, digits and . _ -; llmos assigns the version")
		case names[out.Artifact]:
			vl.addErrorf(at+".artifact", "two outputs have the same artifact name %s", quoteInput(out.Artifact)).Hint("give each output a unique artifact name")
		}
		names[out.Artifact] = true
		if out.SizeBytes != 0 {
			vl.checkByteRange(at+".size", out.SizeBytes, 0, maxMemoryBytes)
		}
		if out.KeepMs != 0 {
			vl.checkDurationRange(at+".keep", out.KeepMs, minDurationMS, maxDurationMS)
		}
		if out.Tag != "" && !tagPattern().MatchString(out.Tag) {
			vl.addErrorf(at+".tag", "invalid artifact tag %s", quoteInput(out.Tag)).Hint("use letters, digits and . _ -, such as best")
		}
		switch {
		case out.Path == "":
			vl.addErrorf(at+".path", "the output has no path").Hint("set the file or directory that the task writes, such as path: out")
		case !isLocalSubpath(out.Path):
			vl.addErrorf(at+".path", "output path %s is outside the working directory", quoteInput(out.Path)).Hint("use a path relative to the working directory, such as out")
		case r.Image != "" && r.Workdir != "":
			vl.addErrorf(at+".path", "cannot collect outputs from a working directory inside image %s", quoteInput(r.Image)).
				Hint("omit workdir, so that the task runs in its private directory")
		}
	}
}

// checkPerIndexOutputs checks that only array jobs use outputs with "copies: each".
func (vl *validator) checkPerIndexOutputs(s *pb.JobSpec) {
	for i, r := range s.Roles {
		for k, out := range r.GetOutputs() {
			if out.GetByCopy() && s.Array == nil {
				vl.addErrorf(fmt.Sprintf("roles[%d].outputs[%d].copies", i, k), "output %s sets copies: each, but the job is not a job array", quoteInput(out.Artifact)).
					Hint("add a field such as array: 10, or omit copies")
			}
		}
	}
}

// inputRelativePath returns the path of an input relative to the inputs directory.
func inputRelativePath(in *pb.InputSpec) string {
	if in.GetPath() == "" {
		return in.GetArtifact().GetName()
	}
	return path.Clean(in.Path)
}

func isLocalSubpath(p string) bool {
	return len(p) <= limits.TextBytes && isLocalPath(p) && path.Clean(p) != "." && !strings.ContainsRune(p, 0)
}
