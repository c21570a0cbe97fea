package securitycheck

func (r *report) checkData(f Facts) {
	if f.SharesDefaultOutputs {
		r.addForCluster(rule{"default-outputs-public", gap, "The outputs of jobs in the queue default are shared with all queues.", multiTeamFix}, multiTeamCommand)
	}
	r.add(rule{"artifact-in-wrong-queue", gap, "Artifacts have a name below one queue but belong to an unrelated queue.",
		"Ask each artifact's owner to push the files under another name. Then delete the artifact with all its versions."},
		"artifact", f.MisplacedArtifacts, commandForEach("llmos data rm --all {}", f.MisplacedArtifacts)...)
	r.add(rule{"artifact-public", note, "Artifacts are shared with all queues.", "Restrict each artifact that other teams must not read."},
		"artifact", f.PublicArtifacts, "llmos data share NAME --queue QUEUE")
}
