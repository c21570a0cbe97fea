package fsm

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"

	"pgregory.net/rapid"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func init() {
	commands["publish"] = func(_ *talk, w words) *pb.Command {
		c := publishOf(w)
		for i := range w.n32("build_inputs", 0) {
			c.Version.BuildInputs = append(c.Version.BuildInputs, &pb.BuildInput{Name: fmt.Sprint("file:", i)})
		}
		return &pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: c}}
	}
	commands["hold"] = func(_ *talk, w words) *pb.Command { return holdCommand(w, false) }
	commands["unhold"] = func(_ *talk, w words) *pb.Command { return holdCommand(w, true) }
	commands["artifact"] = func(_ *talk, w words) *pb.Command {
		c := &pb.ChangeArtifact{Artifact: refOf(w.arg(0)), User: w.set["user"], AsQueue: w.set["as"], Unpin: w.set["unpin"] != "", Copies: w.n32("copies", 0)}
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
	commands["unpublish"] = func(_ *talk, w words) *pb.Command {
		return &pb.Command{Op: &pb.Command_RemoveArtifact{RemoveArtifact: &pb.RemoveArtifact{Artifact: refOf(w.arg(0)), All: w.set["all"] != "",
			User: w.set["user"], AsQueue: w.set["as"]}}}
	}
	shows["unkept"] = func(s *state.State, w words) string { return s.Job(w.arg(0)).Unkept + "\n" }
	shows["artifacts"] = func(s *state.State, _ words) string {
		return lines(s.Artifacts(), func(a *pb.Artifact) string {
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
				for id := range s.JobsUsingArtifact(a.Name, v.Version) {
					out += ", read by " + id
				}
			}
			return out
		})
	}
	shows["inputs"] = func(s *state.State, w words) string {
		return lines(state.JobInputs(s.FindJob(w.arg(0)).GetSpec()), func(in *pb.InputSpec) string {
			return fmt.Sprintf("%s:%s is version %d", in.Artifact.Name, in.Artifact.Tag, in.Artifact.Version)
		})
	}
}

func contentOf(text string) []byte {
	digest := sha256.Sum256([]byte(text))
	return digest[:]
}

// refOf parses an artifact reference: name, name:tag, name@3 or name@sha256:CONTENT. Only the first
// 8 bytes of a digest are used.
func refOf(text string) *pb.ArtifactRef {
	name, version, numbered := strings.Cut(text, "@")
	ref := &pb.ArtifactRef{}
	ref.Name, ref.Tag, _ = strings.Cut(name, ":")
	if content, is := strings.CutPrefix(version, "sha256:"); is {
		ref.ManifestSha256 = contentOf(content)[:8]
	} else if numbered {
		ref.Version, _ = strconv.ParseUint(version, 10, 64)
	}
	return ref
}

// publishOf parses the arguments `NODE NAME[:TAG] CONTENT user= as= queue= size= task=`.
func publishOf(w words) *pb.PublishArtifact {
	name, tag, _ := strings.Cut(w.arg(1), ":")
	v := &pb.ArtifactVersion{Artifact: name, ManifestSha256: contentOf(w.arg(2))[:w.n("digest", 32)], ContentName: "model", SizeBytes: w.n("size", 100), Files: 2,
		Source: "a_folder", KeepMs: w.n("keep", 0)}
	if task := strings.ReplaceAll(w.set["task"], " ", "_"); task != "" { // undo the parser's replacement of underscores with spaces
		c := checkpointOf(words{args: []string{"", task, "0"}})
		v.JobId, v.Epoch, v.Rank = c.JobId, c.Epoch, c.Rank
	}
	return &pb.PublishArtifact{NodeId: w.arg(0), Version: v, Tag: tag, User: w.set["user"], AsQueue: w.set["as"], Queue: w.set["queue"]}
}

func holdCommand(w words, lost bool) *pb.Command {
	ref := refOf(w.arg(1))
	return &pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: &pb.HoldArtifact{NodeId: w.arg(0), Artifact: ref.Name, Version: ref.Version,
		ManifestSha256: contentOf(w.arg(2)), Lost: lost, Reason: "broken"}}}
}

// filesOf parses the submit options in=REF,... and out=NAME into the inputs and outputs of spec.
func filesOf(w words, spec *pb.JobSpec) {
	if len(spec.Roles) == 0 {
		return
	}
	if w.set["in"] != "" {
		for _, ref := range strings.Split(w.set["in"], ",") {
			spec.Roles[0].Inputs = append(spec.Roles[0].Inputs, &pb.InputSpec{Artifact: refOf(ref)})
		}
	}
	if w.set["out"] != "" {
		out := &pb.OutputSpec{Artifact: w.set["out"], Path: "out", SizeBytes: w.n("outsize", 0)}
		if w.set["each"] != "" {
			out.Ranks = pb.OutputRanks_OUTPUT_RANKS_EACH
		}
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
	w := words{args: []string{drawNodeID(t), name, content}, set: map[string]string{"user": user}}
	if chance(t, 50) {
		w.set["as"] = "default"
	}
	switch rapid.IntRange(0, 9).Draw(t, "verb") {
	case 0, 1, 2:
		if chance(t, 40) {
			w.args[1] += ":v1"
		}
		for k := range s.NodeTasks(w.args[0]) {
			if chance(t, 20) {
				w.set["task"] = k.Id
			}
		}
		return commands["publish"](nil, w)
	case 3, 4:
		w.args[1] = version
		return commands["hold"](nil, w)
	case 5:
		w.args[1] = version
		return commands["unhold"](nil, w)
	case 6:
		w.args = []string{version}
		w.set[rapid.SampledFrom([]string{"pin", "unpin", "tag", "untag"}).Draw(t, "change")] = "v1"
		return commands["artifact"](nil, w)
	case 7:
		w.args = []string{version}
		if chance(t, 20) {
			w.set["all"] = "1"
		}
		return commands["unpublish"](nil, w)
	}
	w = words{verb: "submit", args: []string{"d"}, set: map[string]string{"in": name, "out": name, "cpu": "100"}}
	return submitCommand(w)
}
