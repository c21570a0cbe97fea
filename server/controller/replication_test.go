package controller_test

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// reportCheckpoints reports checkpoints, written as TASK@STEP, as their node would.
func (r *testController) reportCheckpoints(lost bool, words []string) {
	node, session := r.parseSession(words[0])
	ev := controller.ReportsReceived{NodeID: node, Session: session, Seq: uint64(parseInt(r.t, words[1]))}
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
				k.JobId, k.Epoch, k.Rank = job, uint64(parseInt(r.t, epoch)), int32(parseInt(r.t, rank))
			} else {
				k.Epoch = uint64(parseInt(r.t, version))
			}
			ev.Checkpoints = append(ev.Checkpoints, &pb.CheckpointReport{Lost: lost, Checkpoint: k})
			continue
		}
		id, step, _ := strings.Cut(word, "@")
		job, rest, _ := strings.Cut(id, ".e")
		epoch, rank, _ := strings.Cut(rest, ".r")
		digest := sha256.Sum256([]byte(word))
		ev.Checkpoints = append(ev.Checkpoints, &pb.CheckpointReport{Lost: lost, Checkpoint: &pb.Checkpoint{JobId: job, Epoch: uint64(parseInt(r.t, epoch)),
			Rank: int32(parseInt(r.t, rank)), Step: parseInt(r.t, step), Name: "step-" + step, ManifestSha256: digest[:], SizeBytes: 7, Files: 1, SavedMs: 1}})
	}
	r.loop.Step(ev, r.now)
}

func formatCheckpoint(c *pb.Checkpoint) string {
	if c.Artifact != "" {
		return fmt.Sprintf("%s@%d", c.Artifact, c.Epoch)
	}
	return state.TaskID(c.JobId, c.Epoch, c.Rank) + fmt.Sprintf("@%d", c.Step)
}

// formatHolding formats a checkpoint, whether the node stores it, and its sources.
func formatHolding(h *pb.Holding) string {
	text := formatCheckpoint(h.Checkpoint)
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
