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
	commandBuilders["save"] = func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: w.arg(0), Checkpoint: parseCheckpoint(w)}}}
	}
	commandBuilders["unsave"] = func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_LoseCheckpoint{LoseCheckpoint: &pb.LoseCheckpoint{NodeId: w.arg(0), Checkpoint: parseCheckpoint(w), Reason: w.set["reason"]}}}
	}
	commandBuilders["prune"] = func(_ *scenario, w scriptLine) *pb.Command { // prune JOB steps=STEP,... of attempt 1
		prune := &pb.PruneCheckpoints{JobId: w.arg(0)}
		for _, step := range splitList(w.set["steps"]) {
			prune.Steps = append(prune.Steps, &pb.ResumePoint{Epoch: 1, Step: w.parseNumber("", 0, step)})
		}
		return &pb.Command{Op: &pb.Command_PruneCheckpoints{PruneCheckpoints: prune}}
	}
	commandBuilders["upload"] = func(_ *scenario, w scriptLine) *pb.Command { // upload STORE TASK STEP error=
		c := parseCheckpoint(w)
		return &pb.Command{Op: &pb.Command_RecordUpload{RecordUpload: &pb.RecordUpload{Error: w.set["error"], Version: &pb.StoredVersion{Location: w.arg(0), JobId: c.JobId,
			Epoch: c.Epoch, Number: c.Step, TimeMs: 1000, Parts: []*pb.StoredPart{{Name: c.Name, ManifestSha256: c.ManifestSha256}}}}}}
	}
	queries["saved"] = showCheckpoints
}

// parseCheckpoint parses the arguments `NODE TASK STEP saved= as=CONTENT size= name= fault=
// revision= level=`. The epoch in the task ID may be 0.
func parseCheckpoint(w scriptLine) *pb.Checkpoint {
	jobID, rest, _ := strings.Cut(w.arg(1), ".e")
	epoch, rank, _ := strings.Cut(rest, ".r")
	c := &pb.Checkpoint{JobId: jobID, Epoch: uint64(w.parseNumber("", 0, epoch)), Rank: int32(w.parseNumber("", 0, rank)), Step: w.parseNumber("", 0, w.arg(2)),
		SizeBytes: w.int64Option("size", 100), Files: 1, SavedMs: w.int64Option("saved", 1), Name: w.set["name"], Fault: w.set["fault"],
		Revision: uint32(w.int64Option("revision", 0)), FallbackLevel: uint32(w.int64Option("level", 0))}
	if c.Name == "" {
		c.Name = "step-" + strconv.FormatInt(c.Step, 10)
	}
	if c.Fault == "" {
		content := w.set["as"]
		if content == "" {
			content = fmt.Sprint(c.Step, c.Rank)
		}
		digest := sha256.Sum256([]byte(content))
		c.ManifestSha256 = digest[:w.int64Option("digest", 32)]
	}
	return c
}

// parseResumeOptions parses the submit options keep=, ranks= and resume=JOB@STEP into spec.
func parseResumeOptions(w scriptLine, spec *pb.JobSpec) {
	if w.set["keep"] != "" || w.set["ranks"] != "" {
		spec.Checkpoint = &pb.CheckpointSpec{Path: "ckpt", Keep: w.int32Option("keep", 0),
			Ranks: pb.CheckpointRanks(pb.CheckpointRanks_value["CHECKPOINT_RANKS_"+strings.ToUpper(w.set["ranks"])])}
	}
	if w.set["resume"] != "" {
		job, step, _ := strings.Cut(w.set["resume"], "@")
		spec.Resume = &pb.ResumeSpec{Job: job, Step: w.parseNumber("", 0, step)}
	}
}

// showCheckpoints prints the training steps of a job's checkpoints, newest first, and the step from
// which the job's latest attempt resumes.
func showCheckpoints(s *state.State, w scriptLine) string {
	j := s.FindJob(w.arg(0))
	if j == nil {
		return "none\n"
	}
	out := fmt.Sprintf("%s saved step %d at %d, ranks %v", j.Id, j.SavedStep, j.SavedMs, j.SavingRanks)
	if r := s.Attempt(j.Id, j.Epoch).GetResume(); r != nil {
		out += fmt.Sprintf("; attempt %d goes on from %d.%d", j.Epoch, r.Epoch, r.Step) + formatRevision(r.Revision)
	}
	if v := j.Store.GetResume(); v != nil {
		out += fmt.Sprintf("; attempt %d loads %d.%d from %s", j.Epoch, v.Epoch, v.Number, v.Location)
	}
	out += "\n"
	for _, step := range s.SavedSteps(j.Id) {
		word := "partial"
		if step.Usable {
			word = "good"
		}
		if step.FailureReason() != "" {
			word = "broken: " + step.FailureReason()
		}
		out += fmt.Sprintf("  %d.%d%s %s:", step.Epoch, step.Step, formatRevision(step.Revision), word)
		for _, c := range step.Ranks {
			out += fmt.Sprintf(" r%d on %s", c.Rank, strings.Join(c.NodeIds, "+"))
			if c.Origin != "" {
				out += " of " + c.Origin
			}
		}
		out += "\n"
	}
	return out
}

func formatRevision(revision uint32) string {
	if revision == 0 {
		return ""
	}
	return fmt.Sprintf(" revision %d", revision)
}

// drawCheckpoint generates a random command that registers, loses or prunes a checkpoint. Most
// checkpoints come from a running task, and some from an older attempt or the wrong node.
func drawCheckpoint(t *rapid.T, s *state.State) *pb.Command {
	j := drawJob(t, s, func(j *pb.Job) bool { return j.Epoch > 0 })
	if drawWithProbability(t, 15) {
		return commandBuilders["prune"](nil, scriptLine{args: []string{j.Id}})
	}
	epoch := j.Epoch
	if drawWithProbability(t, 15) {
		epoch = uint64(rapid.IntRange(0, 3).Draw(t, "epoch"))
	}
	rank := int32(rapid.IntRange(0, 2).Draw(t, "rank"))
	node := drawNodeID(t)
	for k := range s.JobTasks(j.Id, epoch) {
		if k.Rank == rank && drawWithProbability(t, 80) {
			node = k.NodeId
		}
	}
	w := scriptLine{args: []string{node, state.TaskID(j.Id, epoch, rank), fmt.Sprint(rapid.IntRange(1, 5).Draw(t, "step"))}, set: map[string]string{}}
	w.set["saved"] = fmt.Sprint(rapid.IntRange(1, 3).Draw(t, "saved"))
	w.set["as"] = rapid.SampledFrom([]string{"", "", "", "other"}).Draw(t, "as")
	w.set["revision"] = rapid.SampledFrom([]string{"0", "0", "0", "1"}).Draw(t, "revision")
	w.set["level"] = rapid.SampledFrom([]string{"0", "0", "0", "1"}).Draw(t, "level")
	verb := "save"
	if drawWithProbability(t, 15) {
		verb = "unsave"
	} else if drawWithProbability(t, 5) {
		w.set["fault"] = "a_link"
	}
	return commandBuilders[verb](nil, w)
}
