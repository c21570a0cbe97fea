package checkpoint

import (
	"fmt"
	"path"
	"slices"
)

// This file tells the user why a save or a file is not in a tree.

// ModifiedAfterAnnouncement is the reason for skipping a save that changed before it was copied.
const ModifiedAfterAnnouncement = "the task modified the checkpoint after announcing it and before llmos had copied it; save each step under a new name"

// explainSkipped returns the omitted saves that will not be stored soon. It returns each reason once.
func (p *treePlanner) explainSkipped() (skipped []SkippedSave) {
	for _, it := range p.items {
		state, omission := p.pendingFor(it.Path), p.describeOmission(it)
		if omission.Reason != "" && omission.Reason != state.reported {
			state.reported = omission.Reason
			skipped = append(skipped, omission)
		}
	}
	return skipped
}

// maxNamedFiles limits the unreadable files of one entry that a report names.
const maxNamedFiles = 3

// describeOmission returns what the tree lacks of an entry. The reason is empty if there is nothing to report.
func (p *treePlanner) describeOmission(it *treeItem) SkippedSave {
	name := path.Base(it.Path)
	isStalled := p.obs.Task != TaskRunning || p.hasLived(it, stalledTimeout)
	switch {
	case it.problem != "":
		return SkippedSave{name, it.problem}
	case it.nodes[0].linksOutside() && IsCheckpointName(name):
		return SkippedSave{name, it.Path + " is a symbolic link that leaves the checkpoint directory, so llmos stores only the link"}
	case p.ready[it] && len(it.unreadable) > 0:
		reason := fmt.Sprintf("llmos stores %s without %d of its files", it.Path, len(it.unreadable))
		for _, n := range it.unreadable[:min(len(it.unreadable), maxNamedFiles)] {
			reason += "; " + n.problem
		}
		return SkippedSave{it.unreadable[0].name(), reason}
	case p.ready[it], it.isTemporary(), !it.isNewSave(), it.Level > LevelLatest, !isStalled:
		return SkippedSave{}
	}
	return SkippedSave{name, p.skipReason(it)}
}

// unreadableFile is a version of a file that a copy could not read.
type unreadableFile struct {
	id     FileID
	reason string
}

// pruneUnreadable removes the nodes that cannot be read from below an entry, and returns them. It removes
// none if the entry would lack a file of training state, or would have no file. Such a save would replace
// one from which the job can resume.
func (t *TreeTracker) pruneUnreadable(entry *treeNode) (pruned []*treeNode) {
	nodes := entry.flatten(nil)
	hasFile, lacksState := false, false
	for _, n := range nodes[1:] {
		if f, found := t.unreadable[n.path]; found && f.id == n.id {
			n.problem = f.reason
		}
		if n.problem == "" {
			hasFile = hasFile || n.id.Mode.IsRegular() && !isDoneMarker(n)
			continue
		}
		pruned = append(pruned, n)
		lacksState = lacksState || stateFileRE().MatchString(n.name())
	}
	if len(pruned) == 0 || lacksState || !hasFile {
		return nil
	}
	for _, n := range nodes {
		n.children = slices.DeleteFunc(n.children, func(child *treeNode) bool { return child.problem != "" })
	}
	return pruned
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
