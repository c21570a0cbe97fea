package controller_test

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// saved reports checkpoints, written as TASK@STEP, as their node would.
func (r *rig) saved(lost bool, words []string) {
	node, session := r.session(words[0])
	ev := controller.ReportsReceived{NodeID: node, Session: session, Seq: uint64(number(r.t, words[1]))}
	for _, word := range words[2:] {
		if ref, content, curr := strings.Cut(word, "="); curr { // NAME@VERSION=CONTENT is an artifact, and NAME=CONTENT@TASK is a task's output.
			content, task, left := strings.Cut(content, "@")
			digest := sha256.Sum256([]byte(content))
			copy(digest[:], content[:len(content)/len(digest)*len(digest)]) // Content of 32 letters is used as the digest.
			k := &pb.Checkpoint{ManifestSha256: digest[:], Name: "m", Files: 1, SizeBytes: 7}
			name, version, _ := strings.Cut(ref, "@")
			if k.Artifact = name; left {
				job, rest, _ := strings.Cut(task, ".e")
				epoch, rank, _ := strings.Cut(rest, ".r")
				k.JobId, k.Epoch, k.Rank = job, uint64(number(r.t, epoch)), int32(number(r.t, rank))
			} else {
				k.Epoch = uint64(number(r.t, version))
			}
			ev.Checkpoints = append(ev.Checkpoints, &pb.CheckpointReport{Lost: lost, Checkpoint: k})
			continue
		}
		id, step, _ := strings.Cut(word, "@")
		job, rest, _ := strings.Cut(id, ".e")
		epoch, rank, _ := strings.Cut(rest, ".r")
		digest := sha256.Sum256([]byte(word))
		ev.Checkpoints = append(ev.Checkpoints, &pb.CheckpointReport{Lost: lost, Checkpoint: &pb.Checkpoint{JobId: job, Epoch: uint64(number(r.t, epoch)),
			Rank: int32(number(r.t, rank)), Step: number(r.t, step), Name: "step-" + step, ManifestSha256: digest[:], SizeBytes: 7, Files: 1, SavedMs: 1}})
	}
	r.loop.Step(ev, r.now)
}

func checkpointText(c *pb.Checkpoint) string {
	if c.Artifact != "" {
		return fmt.Sprintf("%s@%d", c.Artifact, c.Epoch)
	}
	return state.TaskID(c.JobId, c.Epoch, c.Rank) + fmt.Sprintf("@%d", c.Step)
}

// holdingText formats a checkpoint, whether the node stores it, and its sources.
func holdingText(h *pb.Holding) string {
	text := checkpointText(h.Checkpoint)
	if h.Held {
		text += " held"
	}
	if h.Spare {
		text += " spare"
	}
	for i, s := range h.Sources {
		text += map[bool]string{true: " at ", false: ","}[i == 0] + s.NodeId + "=" + s.Addr
	}
	return text
}
