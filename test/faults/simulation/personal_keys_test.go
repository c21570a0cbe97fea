//go:build !race

package simulation

import (
	"fmt"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// createPersonalKey creates an API key with a login or in a running job. The state machine rejects
// the key if the user has lost access.
func (u *users) createPersonalKey() {
	c := u.c
	user := u.pickUser()
	creator := fmt.Sprintf("login: %q", "t-"+user)
	running := u.unfinishedJobs(func(j *pb.Job) bool { return j.State == pb.JobState_JOB_STATE_RUNNING && j.Spec.Queue == "team" })
	if len(running) > 0 && !c.OneIn(3) {
		job := Pick(c.World, running...)
		user = job.User
		creator = fmt.Sprintf("job_id: %q, epoch: %d", job.Id, job.Epoch)
	}
	u.keys++
	c.commitText(`create_access_key {key {id: "personal-%d", queue: "team", user: %q, secret_sha256: "%032d", personal {%s}}}`,
		u.keys, user, 0, creator)
}

// checkPersonalKeys checks that no personal key outlasts its user's access or its attempt.
func (c *cluster) checkPersonalKeys() {
	st := c.State()
	for key := range st.AccessKeys() {
		p := key.Personal
		if p == nil {
			continue
		}
		if st.User(key.User).RevokedMs > 0 {
			c.Failf("API key %s belongs to the revoked user %s", key.Id, key.User)
		}
		job := st.Job(p.JobId)
		if p.JobId != "" && (job.GetUser() != key.User || job.Epoch != p.Epoch || state.IsJobFinished(job.State)) {
			c.Failf("API key %s has outlasted attempt %d of job %s of %s", key.Id, p.Epoch, p.JobId, key.User)
		}
	}
}
