package api

import (
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/fsm/access"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
	"llmos/server/schedulerinput"
)

func jobWithSubmitPermission(name, queue string) *pb.JobSpec {
	spec := teamJobSpec(name, queue)
	spec.May = []string{jobspec.PermissionSubmit}
	return spec
}

func TestJobGivenToNewOwnerKeepsSubmittersPermissionLimits(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("bea", "corpus", "blue")
	c.pushArtifact("nina", "base", "")
	task, ctx := c.startJob(c.mustSubmit("rita", jobWithSubmitPermission("gift", "red")))
	c.mustSucceed(c.accessClient("rita").GiveJob(c.ctx, &pb.GiveJobRequest{JobId: "gift", Person: "nina"}))

	_, err := task.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: "corpus", AsQueue: "blue"})
	c.wantError(err, notFound, "corpus")
	_, err = task.PreparePush(ctx, &pb.PreparePushRequest{Name: "base", ManifestSha256: make([]byte, 32)})
	c.wantError(err, denied, "limited to the member role in: red")
	child, err := task.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: teamJobSpec("child", "red")})
	c.mustSucceed(nil, err)
	var policy schedulerinput.PolicyEnforcer
	for _, id := range []string{"gift-1", child.JobId} {
		st := c.f.State()
		if job := st.Job(id); job.User != "nina" || !policy.TaskPrivileges(st, job, job.Spec.Roles[0], st.Node("n-1")).Confined {
			t.Errorf("job %s has the owner %s, want nina and confined tasks", id, job.User)
		}
	}

	c.mustSubmit("nina", teamJobSpec("own", "red"))
	c.mustSucceed(c.accessClient("nina").GiveJob(c.ctx, &pb.GiveJobRequest{JobId: "own", Person: "admin"}))
	if limit := c.f.State().Job("own-1").Limit; limit != nil {
		t.Errorf("a cluster operator's job has the rights limit %v, want none", limit)
	}
}

func TestUpdatedServiceGetsNoMorePermissionsThanItsUpdater(t *testing.T) {
	c := newTeamCluster(t)
	c.mustSubmit("nina", teamServiceSpec("chat", "red"))
	changed := teamServiceSpec("chat", "red")
	changed.Roles[0].Env = map[string]string{"A": "1"}
	actor := c.accessTable().JobActor(c.mustSubmit("olga", changed))
	if actor.CanManageNodes() || access.Allow(actor, access.UseData, "blue", "") || !access.Allow(actor, access.UseData, "red", "") {
		t.Errorf("the updated service has the roles %v, want data access only in queue red and no node management", actor.Roles())
	}
}

func TestTaskCanUpdateOnlyServicesThatItsJobSubmitted(t *testing.T) {
	c := newTeamCluster(t)
	c.mustSubmit("rita", teamServiceSpec("chat", "red"))
	task, ctx := c.startJob(c.mustSubmit("rita", jobWithSubmitPermission("driver", "red")))
	_, err := task.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: teamServiceSpec("chat", "red", "other"), Update: true})
	c.wantError(err, denied, "only the services that its own job submitted")
	for _, model := range []string{"first", "second"} {
		c.mustSucceed(task.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: teamServiceSpec("own", "red", model), Update: true, RequestId: model}))
	}
}

func TestExecIntoTaskDoesNotGrantJobOwnersPermissions(t *testing.T) {
	c := newTeamCluster(t)
	c.setRole("ralf", memberRole, "blue")
	for _, owner := range []string{"rita", "ralf"} {
		c.startJob(c.mustSubmit(owner, jobWithSubmitPermission("of-"+owner, "red")))
	}
	c.startJob(c.mustSubmit("ralf", teamJobSpec("plain", "red")))
	for _, test := range []struct {
		user, job string
		allowed   bool
	}{{"olga", "of-rita", true}, {"olga", "plain", true}, {"olga", "of-ralf", false}, {"ralf", "of-ralf", true}, {"nina", "of-ralf", true}} {
		ctx, _ := c.authorizedContext(test.user, pb.ClusterService_Exec_FullMethodName)
		if _, _, err := findRunningTask(ctx, c.f.State(), test.job, 0); (err == nil) != test.allowed {
			t.Errorf("findRunningTask() as %s for job %s returned %v, want allowed = %v", test.user, test.job, err, test.allowed)
		}
	}
}

func TestPromotingUserDoesNotElevateTokenIssuedByOperator(t *testing.T) {
	c := newTeamCluster(t)
	c.mustSubmit("bea", teamJobSpec("work", "blue"))
	kept := c.redeemToken(c.createToken("olga", &pb.CreateJoinTokenRequest{Person: "ralf"}))
	if changes := c.setRole("ralf", operatorRole, "/"); len(changes.Doubts) != 1 || !strings.Contains(changes.Doubts[0], "llmos token create --for ralf") {
		t.Errorf("promoting ralf returned the warnings %q, want one that suggests a new token", changes.Doubts)
	}
	c.setAccount("ralf", "ralf")
	c.mustSucceed(c.clusterClient("ralf").GetJob(c.ctx, &pb.GetJobRequest{JobId: "work"}))
	_, err := c.clusterClient(kept).GetJob(c.ctx, &pb.GetJobRequest{JobId: "work"})
	c.wantError(err, notFound, "work")
	_, err = c.clusterClient(kept).DrainNode(c.ctx, &pb.DrainNodeRequest{NodeId: "n-1"})
	c.wantError(err, denied, "limited to the member role in: red")
	if job := c.mustSubmit(kept, teamJobSpec("limited", "red")); job.User != "ralf" || job.Spec.Roles[0].User != "" || c.accessTable().JobActor(job).CanManageNodes() {
		t.Errorf("the job from the earlier token is %v, want owner ralf without his account or node management", job)
	}
}

func TestLoginExpiresOnlyIfTokenRequestsExpiry(t *testing.T) {
	c := newTeamCluster(t)
	const hourMS = 3_600_000
	lasting := c.redeemToken(c.createToken("admin", &pb.CreateJoinTokenRequest{Person: "rita", TtlMs: hourMS}))
	withToken := c.redeemToken(c.createToken("admin", &pb.CreateJoinTokenRequest{Person: "rita", TtlMs: 3 * hourMS, ExpireLogin: true}))
	link := c.redeemToken(c.createToken("admin", &pb.CreateJoinTokenRequest{Person: "rita", TtlMs: hourMS, LoginTtlMs: 12 * hourMS}))
	for hours, want := range map[time.Duration][]string{2: {lasting, withToken, link}, 4: {lasting, link}, 13: {lasting}} {
		c.setClockOffset(hours * time.Hour)
		valid := slices.DeleteFunc([]string{lasting, withToken, link}, func(login string) bool {
			_, err := c.authorizedContext(login, pb.ClusterService_ListJobs_FullMethodName)
			return err != nil
		})
		if !slices.Equal(valid, want) {
			t.Errorf("the valid logins after %d hours are %q, want %q", hours, valid, want)
		}
	}
	if got := access.CertificateLifetime(c.f.State(), "u-"+link, 365*24*time.Hour, time.Now()); got > 12*time.Hour {
		t.Errorf("CertificateLifetime() for a login link = %v, want at most 12h", got)
	}
}

func TestCredentialsAreListedAndRevoked(t *testing.T) {
	c := newTeamCluster(t)
	kept := c.redeemToken(c.createToken("olga", &pb.CreateJoinTokenRequest{Person: "ralf"}))
	c.mustSucceed(c.clusterClient("nina").CreateJoinToken(c.ctx, &pb.CreateJoinTokenRequest{Role: roleAgent}))
	for user, want := range map[string]string{"rita": "rita", "ralf": "ralf ralf", kept: "ralf", "olga": "olga ralf ralf rita vera", "oscar": "bea oscar",
		"nina": " bea nina ralf ralf rita vera"} {
		resp, err := c.accessClient(user).ListCredentials(c.ctx, &pb.ListCredentialsRequest{})
		c.mustSucceed(nil, err)
		var got []string
		for _, k := range resp.Credentials {
			got = append(got, k.Person)
		}
		if strings.Join(got, " ") != want || resp.Current != "u-"+user {
			t.Errorf("the credential list for %s has the users %q, want %q", user, got, want)
		}
	}
	for _, user := range []string{"oscar", "rita", kept} {
		_, err := c.accessClient(user).RevokeCredential(c.ctx, &pb.RevokeCredentialRequest{Id: "u-ralf"})
		c.wantError(err, notFound, "no valid token or login")
	}
	c.mustSucceed(c.accessClient("ralf").RevokeCredential(c.ctx, &pb.RevokeCredentialRequest{Id: "u-" + kept}))
	_, err := c.clusterClient(kept).ListJobs(c.ctx, &pb.ListJobsRequest{})
	c.wantError(err, denied, "of user ralf was revoked")
	c.mustSucceed(c.accessClient("ralf").RevokeCredential(c.ctx, &pb.RevokeCredentialRequest{}))
	_, err = c.clusterClient("ralf").ListJobs(c.ctx, &pb.ListJobsRequest{})
	c.wantError(err, denied, "of user ralf was revoked")
	_, err = c.accessClient("admin").RevokeCredential(c.ctx, &pb.RevokeCredentialRequest{})
	c.wantError(err, conflict, "would leave the cluster without an administrator")
}

func TestRevokingUserListsCredentialsTheyCreated(t *testing.T) {
	c := newTeamCluster(t)
	kept := c.redeemToken(c.createToken("olga", &pb.CreateJoinTokenRequest{Person: "ralf"}))
	c.createToken("olga", &pb.CreateJoinTokenRequest{Person: "rita"})
	c.mustSucceed(c.clusterClient("olga").CreateAccessKey(c.ctx, &pb.CreateAccessKeyRequest{Queue: "red"}))
	c.mustSucceed(c.clusterClient("oscar").CreateAccessKey(c.ctx, &pb.CreateAccessKeyRequest{Queue: "blue"}))
	for _, step := range []struct {
		revoke      bool
		logins, key int
	}{{false, 2, 1}, {true, 2, 1}, {false, 0, 0}} {
		resp, err := c.accessClient("admin").RevokeAccess(c.ctx, &pb.RevokeAccessRequest{Person: "olga", RevokeCreated: step.revoke})
		if err != nil || len(resp.CreatedCredentials) != step.logins || len(resp.CreatedKeys) != step.key {
			t.Fatalf("RevokeAccess() = %v, %v; want the numbers of created logins and keys in %+v", resp, err, step)
		}
	}
	_, err := c.clusterClient(kept).ListJobs(c.ctx, &pb.ListJobsRequest{})
	c.wantError(err, denied, "of user ralf was revoked")
	c.mustSucceed(c.clusterClient("ralf").ListJobs(c.ctx, &pb.ListJobsRequest{}))
	if keys := slices.Collect(c.f.State().AccessKeys()); len(keys) != 1 || keys[0].Queue != "blue" {
		t.Errorf("the API keys after the revocation are %v, want only the key of queue blue", keys)
	}
}

func TestUserTokenMustNameItsUser(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "u-first"))
	resp, err := api.CreateJoinToken(testContext(t), &pb.CreateJoinTokenRequest{Role: roleUser})
	if err == nil || !strings.Contains(err.Error(), "a user token must name its user") {
		t.Errorf("CreateJoinToken() = %v, %v; want an error for the missing user", resp, err)
	}
}

func TestExecDoesNotExposeOwnerArtifactsOrMounts(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("rita", "model", "")
	c.setRole("ralf", viewerRole, "blue")
	mounting := teamJobSpec("mounting", "red")
	mounting.Roles[0].Image, mounting.Roles[0].Mounts = "python", []*pb.MountSpec{{Source: "/nfs"}}
	for owner, spec := range map[string]*pb.JobSpec{"rita": jobWithSubmitPermission("owns-model", "red"), "ralf": jobWithSubmitPermission("views-blue", "red"), "nina": mounting} {
		job := &pb.Job{Id: spec.Name + "-1", User: owner, Spec: spec}
		for user, allowed := range map[string]bool{"olga": false, owner: true, "admin": true} {
			ctx, _ := c.authorizedContext(user, pb.ClusterService_Exec_FullMethodName)
			if err := authorizeTaskAccess(ctx, c.f.State(), job, &pb.Task{Role: spec.Roles[0].Name, NodeId: "n-1"}); (err == nil) != allowed {
				t.Errorf("authorizeTaskAccess() as %s for job %s returned %v, want allowed = %v", user, job.Id, err, allowed)
			}
		}
	}
}
