package fsm

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"

	"pgregory.net/rapid"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

func init() {
	commandBuilders["publish"] = func(_ *scenario, w scriptLine) *pb.Command {
		c := parsePublishArtifact(w)
		for i := range w.int32Option("build_inputs", 0) {
			c.Version.BuildInputs = append(c.Version.BuildInputs, &pb.BuildInput{Name: fmt.Sprint("file:", i)})
		}
		if kind := w.set["kind"]; kind != "" {
			c.Purpose = &pb.ArtifactPurpose{Kind: map[string]pb.ArtifactKind{"data": stored.Data, "task-code": stored.TaskCode}[kind]}
		}
		return &pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: c}}
	}
	commandBuilders["hold"] = func(_ *scenario, w scriptLine) *pb.Command { return artifactCopyCommand(w, false) }
	commandBuilders["unhold"] = func(_ *scenario, w scriptLine) *pb.Command { return artifactCopyCommand(w, true) }
	commandBuilders["artifact"] = func(_ *scenario, w scriptLine) *pb.Command {
		c := &pb.ChangeArtifact{Artifact: parseArtifactRef(w.arg(0)), User: w.set["user"], AsQueue: w.set["as"], Unpin: w.set["unpin"] != "", Copies: w.int32Option("copies", 0)}
		if w.set["tag"] != "" {
			c.Tags = strings.Split(w.set["tag"], ",")
		}
		if w.set["untag"] != "" {
			c.DropTags = strings.Split(w.set["untag"], ",")
		}
		if w.set["pin"] != "" {
			c.Pin = &pb.ArtifactPin{Reason: w.set["pin"]}
		}
		if q, input := w.set["queue"]; input {
			c.Scope = &pb.ArtifactScope{Queue: q}
		}
		return &pb.Command{Op: &pb.Command_ChangeArtifact{ChangeArtifact: c}}
	}
	commandBuilders["unpublish"] = func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_RemoveArtifact{RemoveArtifact: &pb.RemoveArtifact{Artifact: parseArtifactRef(w.arg(0)), All: w.set["all"] != "",
			User: w.set["user"], AsQueue: w.set["as"]}}}
	}
	queries["unkept"] = func(s *state.State, w scriptLine) string { return s.Job(w.arg(0)).Unkept + "\n" }
	queries["artifacts"] = func(s *state.State, _ scriptLine) string {
		return formatLines(s.Artifacts(), func(a *pb.Artifact) string {
			out := fmt.Sprintf("%s of %s for %q, newest %d", a.Name, a.Owner, a.Queue, a.Newest)
			for _, t := range a.Tags {
				out += fmt.Sprintf(" %s=%d", t.Name, t.Version)
			}
			for v := range s.ArtifactVersions(a.Name) {
				out += fmt.Sprintf("\n  %d on %s: %d bytes from %s", v.Version, strings.Join(v.NodeIds, "+"), v.SizeBytes, v.Source)
				if len(v.BuildInputs) > 0 {
					out += fmt.Sprintf(", %d build inputs", len(v.BuildInputs))
				}
				if v.Pin != nil {
					out += ", pinned: " + v.Pin.Reason
				}
				if v.Copies > 0 {
					out += fmt.Sprintf(", %d copies", v.Copies)
				}
				for id := range s.JobsUsingArtifact(a.Name, v.Version) {
					out += ", read by " + id
				}
			}
			return out
		})
	}
	queries["purposes"] = func(s *state.State, _ scriptLine) string {
		return formatLines(s.Artifacts(), func(a *pb.Artifact) string { return fmt.Sprint(a.Name, " ", a.Purpose.GetKind()) })
	}
	queries["inputs"] = func(s *state.State, w scriptLine) string {
		return formatLines(state.JobInputs(s.FindJob(w.arg(0)).GetSpec()), func(in *pb.InputSpec) string {
			return fmt.Sprintf("%s:%s is version %d", in.Artifact.Name, in.Artifact.Tag, in.Artifact.Version)
		})
	}
}

func contentDigest(text string) []byte {
	digest := sha256.Sum256([]byte(text))
	return digest[:]
}

// parseArtifactRef parses an artifact reference: name, name:tag, name@3 or name@sha256:CONTENT.
// Only the first 8 bytes of a digest are used.
func parseArtifactRef(text string) *pb.ArtifactRef {
	name, version, numbered := strings.Cut(text, "@")
	ref := &pb.ArtifactRef{}
	ref.Name, ref.Tag, _ = strings.Cut(name, ":")
	if content, is := strings.CutPrefix(version, "sha256:"); is {
		ref.ManifestSha256 = contentDigest(content)[:8]
	} else if numbered {
		ref.Version, _ = strconv.ParseUint(version, 10, 64)
	}
	return ref
}

// parsePublishArtifact parses the arguments `NODE NAME[:TAG] CONTENT user= as= queue= size= task=`.
func parsePublishArtifact(w scriptLine) *pb.PublishArtifact {
	name, tag, _ := strings.Cut(w.arg(1), ":")
	v := &pb.ArtifactVersion{Artifact: name, ManifestSha256: contentDigest(w.arg(2))[:w.int64Option("digest", 32)], ContentName: "model", SizeBytes: w.int64Option("size", 100), Files: 2,
		Source: "a_folder", KeepMs: w.int64Option("keep", 0)}
	if task := strings.ReplaceAll(w.set["task"], " ", "_"); task != "" { // undo the parser's replacement of underscores with spaces
		c := parseCheckpoint(scriptLine{args: []string{"", task, "0"}})
		v.JobId, v.Epoch, v.Rank = c.JobId, c.Epoch, c.Rank
	}
	return &pb.PublishArtifact{NodeId: w.arg(0), Version: v, Tag: tag, User: w.set["user"], AsQueue: w.set["as"], Queue: w.set["queue"]}
}

func artifactCopyCommand(w scriptLine, lost bool) *pb.Command {
	ref := parseArtifactRef(w.arg(1))
	return &pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: &pb.HoldArtifact{NodeId: w.arg(0), Artifact: ref.Name, Version: ref.Version,
		ManifestSha256: contentDigest(w.arg(2)), Lost: lost, Reason: "broken"}}}
}

// parseInputsAndOutputs parses the submit options in=REF,... and out=NAME into the inputs and
// outputs of spec.
func parseInputsAndOutputs(w scriptLine, spec *pb.JobSpec) {
	if len(spec.Roles) == 0 {
		return
	}
	if w.set["in"] != "" {
		for _, ref := range strings.Split(w.set["in"], ",") {
			spec.Roles[0].Inputs = append(spec.Roles[0].Inputs, &pb.InputSpec{Artifact: parseArtifactRef(ref)})
		}
	}
	if w.set["out"] != "" {
		out := &pb.OutputSpec{Artifact: w.set["out"], Path: "out", SizeBytes: w.int64Option("outsize", 0)}
		out.KeepMs = w.int64Option("outkeep", 0)
		if w.set["each"] != "" {
			out.Ranks = pb.OutputRanks_OUTPUT_RANKS_EACH
		}
		out.Completes = w.set["completes"]
		out.ByCopy = w.set["bycopy"] != ""
		spec.Roles[0].Outputs = append(spec.Roles[0].Outputs, out)
	}
}

// drawArtifact generates a random command that publishes, changes or removes an artifact, or
// records which nodes store a copy. It uses few names, so that commands often affect the same
// artifact.
func drawArtifact(t *rapid.T, s *state.State) *pb.Command {
	name := rapid.SampledFrom([]string{"a", "b/c"}).Draw(t, "artifact")
	content := rapid.SampledFrom([]string{"x", "y", "z"}).Draw(t, "content")
	user := rapid.SampledFrom([]string{"ann", "bob"}).Draw(t, "user")
	version := fmt.Sprintf("%s@%d", name, rapid.IntRange(0, 5).Draw(t, "version"))
	w := scriptLine{args: []string{drawNodeID(t), name, content}, set: map[string]string{"user": user}}
	if drawWithProbability(t, 50) {
		w.set["as"] = "default"
	}
	switch rapid.IntRange(0, 9).Draw(t, "verb") {
	case 0, 1, 2:
		if drawWithProbability(t, 40) {
			w.args[1] += ":v1"
		}
		for k := range s.NodeTasks(w.args[0]) {
			if drawWithProbability(t, 20) {
				w.set["task"] = k.Id
			}
		}
		return commandBuilders["publish"](nil, w)
	case 3, 4:
		w.args[1] = version
		return commandBuilders["hold"](nil, w)
	case 5:
		w.args[1] = version
		return commandBuilders["unhold"](nil, w)
	case 6:
		w.args = []string{version}
		w.set[rapid.SampledFrom([]string{"pin", "unpin", "tag", "untag"}).Draw(t, "change")] = "v1"
		return commandBuilders["artifact"](nil, w)
	case 7:
		w.args = []string{version}
		if drawWithProbability(t, 20) {
			w.set["all"] = "1"
		}
		return commandBuilders["unpublish"](nil, w)
	}
	w = scriptLine{verb: "submit", args: []string{"d"}, set: map[string]string{"in": name, "out": name, "cpu": "100"}}
	return submitCommand(w)
}
