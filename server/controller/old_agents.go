package controller

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/proto/util/humanize"
	"llmos/server/scheduler"
)

// This file keeps a job off the agents of release 0.10.0 if the job reads a directory that they cannot extract. It
// applies only at state version 10, because agent_release.go keeps all new work off those agents afterward.

// IndexedFormatRelease is the first release that reads the directories of package dirtree.
const IndexedFormatRelease = 11

// ContentFormat is the result of a lookup of the format of stored content.
type ContentFormat int

// The results of a lookup.
const (
	FormatPending     ContentFormat = iota // the first lookup has not finished
	FormatUnavailable                      // no node has provided the manifest
	FormatEarlier                          // every supported release reads the content
	FormatIndexed                          // the content requires IndexedFormatRelease
)

// FormatLookupDone reports that Config.ContentFormat has a new result.
type FormatLookupDone struct{}

func (FormatLookupDone) isEvent() {}

// oldAgents lists the connected nodes whose agents are older than IndexedFormatRelease.
type oldAgents struct {
	st    *state.State // a new session changes the state before its node gets tasks
	ids   map[string]bool
	names []string
	text  string // the names, for messages
}

// neededContent is content that the next attempt of a job reads.
type neededContent struct {
	name    string
	digest  []byte
	nodeIDs []string
}

// excludeOldAgents limits job to the nodes that can read the content of record.
func (c *Controller) excludeOldAgents(record *pb.Job, job *scheduler.Job) {
	if c.cfg.ContentFormat == nil || c.st.Cluster().GetStateVersion() >= IndexedFormatRelease {
		return
	}
	old := c.findOldAgents()
	if len(old.names) == 0 {
		return
	}
	// The description must list every node, because the scheduler caches conditions by their text.
	term := scheduler.NodeExpr{
		Not:         &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: "node", Values: old.names}},
		Description: fmt.Sprintf("the agent can read the job's files, which excludes the outdated agents on %s", old.text),
		Remedy:      humanize.UpgradeAgentsHint,
	}
	switch name, format := c.findStrictestFormat(record); format {
	case FormatEarlier:
		return
	case FormatIndexed:
		const reason = "%s has a format that requires llmos 0.%d, which excludes the outdated agents on %s"
		term.Reason = fmt.Sprintf(reason, name, IndexedFormatRelease, old.text)
	case FormatUnavailable:
		term.Reason = fmt.Sprintf("no node with a copy of %s reports its format, which excludes the outdated agents on %s", name, old.text)
	case FormatPending: // exclude all nodes, so that the job preempts nothing while an old agent may be able to run the job
		const reason = "waiting for a check of the format of the job's files"
		term = scheduler.NodeExpr{Not: &scheduler.NodeExpr{}, Description: "the format of the job's files is known", Reason: reason}
		term.Remedy = "no action is needed"
	}
	job.Claim = hookExclusion{excluded: old.ids}.usableClaim(job.Claim)
	all := []scheduler.NodeExpr{term}
	if job.Where != nil {
		all = append(all, *job.Where)
	}
	job.Where = &scheduler.NodeExpr{All: all}
}

func (c *Controller) findOldAgents() *oldAgents {
	old := &c.oldAgents
	if old.st == c.st {
		return old
	}
	*old = oldAgents{st: c.st, ids: map[string]bool{}}
	for id, s := range c.sessions { // unordered: sorted below
		if node := c.st.Node(id); node != nil && compat.Release(s.agentProtocol) < IndexedFormatRelease {
			old.ids[id] = true
			old.names = append(old.names, node.Name)
		}
	}
	slices.Sort(old.names)
	old.text = slurm.FoldHosts(old.names)
	return old
}

// findStrictestFormat returns the content that limits a job most, and its format. Content without a copy on a node
// cannot be checked, and does not limit the job.
func (c *Controller) findStrictestFormat(job *pb.Job) (name string, format ContentFormat) {
	format = FormatEarlier
	for _, content := range c.listNeededContent(job) {
		holders := c.findHolders(content.nodeIDs)
		if len(holders) == 0 {
			continue
		}
		found := c.cfg.ContentFormat(content.digest, holders)
		if found == FormatIndexed {
			return content.name, found
		}
		if found < format {
			name = content.name
			format = found
		}
	}
	return name, format
}

// findHolders returns the nodes that are not lost, starting with the ready nodes.
func (c *Controller) findHolders(nodeIDs []string) (holders []*pb.Node) {
	for _, wanted := range []pb.NodeState{pb.NodeState_NODE_STATE_READY, pb.NodeState_NODE_STATE_SILENT} {
		for _, id := range nodeIDs {
			if node := c.st.Node(id); node.GetState() == wanted {
				holders = append(holders, node)
			}
		}
	}
	return holders
}

func (c *Controller) listNeededContent(job *pb.Job) (needed []neededContent) {
	add := func(name string, v *pb.ArtifactVersion) {
		needed = append(needed, neededContent{name, v.GetManifestSha256(), v.GetNodeIds()})
	}
	for in := range state.JobInputs(job.Spec) {
		add("input "+inputName(in.Artifact), c.st.FindArtifactVersion(in.Artifact))
	}
	for _, output := range c.findArrayInputs(job.Spec).outputs {
		name := "input " + output.Name
		for _, part := range output.Parts {
			add(name, c.st.ArtifactVersion(output.Artifact, part.Version))
		}
	}
	for _, mount := range state.VolumeMounts(job.Spec) {
		if v := c.st.Volume(mount.Id); v != nil {
			add("volume "+mount.Name, state.VolumeVersion(c.st, v, v.Version))
		}
	}
	weights := c.st.Job(job.Parent).GetServing().GetWeights()
	for _, v := range []*pb.WeightVersion{weights.GetCurrent(), weights.GetNext()} {
		if v.GetContent() != nil {
			add("the version of the weights", c.st.FindArtifactVersion(v.Content))
		}
	}
	if job.Epoch > 0 && state.RestoresWrittenFiles(job) {
		for task := range c.st.JobTasks(job.Id, job.Epoch) {
			for _, v := range c.st.WrittenFiles(job, task.Rank) {
				add("the directory of the previous attempt", v)
			}
		}
	}
	steps := c.st.SavedSteps(job.Id)
	i := slices.IndexFunc(steps, func(s state.SavedStep) bool { return s.Usable && s.IsReachable(c.st.Node) })
	if i >= 0 && steps[i].Leader == nil { // the parts of a tree have an earlier format
		name := fmt.Sprintf("the checkpoint at step %d", steps[i].Step)
		for _, part := range steps[i].Ranks {
			needed = append(needed, neededContent{name, part.ManifestSha256, part.NodeIds})
		}
	}
	return needed
}
