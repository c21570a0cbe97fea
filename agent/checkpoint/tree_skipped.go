package checkpoint

import (
	"path"

	"llmos/transport/savetree"
)

// This file tells the user why a save is not in a tree.

// ModifiedAfterAnnouncement is the reason for skipping a save that changed before it was copied.
const ModifiedAfterAnnouncement = "the task modified the checkpoint after announcing it and before llmos had copied it; save each step under a new name"

// explainSkipped returns the omitted saves that will not be stored soon. It returns each reason once.
func (p *treePlanner) explainSkipped() (skipped []SkippedSave) {
	for _, it := range p.items {
		if p.ready[it] || it.isTemporary() || it.Kind == savetree.Log {
			continue
		}
		state, reason := p.pendingFor(it.Path), it.problem
		if reason == "" && it.isNewSave() && it.Level <= LevelLatest && (p.obs.Task != TaskRunning || p.hasLived(it, stalledTimeout)) {
			reason = p.skipReason(it)
		}
		if reason != "" && reason != state.reported {
			state.reported = reason
			skipped = append(skipped, SkippedSave{path.Base(it.Path), reason})
		}
	}
	return skipped
}

func (p *treePlanner) skipReason(it *treeItem) string {
	fix := "; save under a temporary name and rename the checkpoint when it is complete, or print @llmos checkpoint step=N path="
	if p.InMemory { // the task knows the directory by another name
		fix += path.Join("$LLMOS_CHECKPOINT_DIR", it.Path)
	} else {
		fix += p.dir.join(it.Path)
	}
	switch {
	case it.probe.IncompleteReason != "" && (p.Rank == 0 || it.probe.Truncated):
		return "the checkpoint is incomplete: " + it.probe.IncompleteReason
	case p.Announced[it.Path] && it.announcement == nil:
		return "the checkpoint has changed since the task last announced it"
	case it.isSmaller(p.expectedShape(it)):
		return "the checkpoint has fewer files or bytes than the previous one, so it may be incomplete" + fix
	case it.isDir() && it.rewrites:
		return "the checkpoint was overwritten in place, so it may mix files from two saves" + fix
	case p.held[it]:
		return "another file of the same save is missing or incomplete"
	case p.obs.Task != TaskRunning:
		return "the task exited before llmos could confirm that the checkpoint was complete" + fix
	}
	return "the checkpoint was written in place, so llmos cannot detect whether it is complete" + fix
}
