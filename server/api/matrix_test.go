package api

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// requiredRights is a hand-written copy of the access policy. It maps each RPC to the minimum role
// and the scope in which the caller needs that role. With the scope "own", the caller needs the
// role in the object's queue for another user's object, but only the member role for their own
// object.
var requiredRights = map[string][2]string{
	"GetStatus": {"any", "anywhere"}, "ListPeople": {"none", "anywhere"},
	"ListCredentials": {"none", "anywhere"}, "RevokeCredential": {"none", "anywhere"}, // The handlers check these permissions; see TestCredentialsAreListedAndRevoked.
	"WatchChanges": {"viewer", "anywhere"}, "ListNodes": {"viewer", "anywhere"}, "ListQueues": {"viewer", "anywhere"}, "ListReservations": {"viewer", "anywhere"}, "GetSchedulerConfig": {"viewer", "anywhere"},
	"GetJob": {"viewer", "queue"}, "WatchJob": {"viewer", "queue"}, "ExplainJob": {"viewer", "queue"}, "GetForecast": {"viewer", "queue"},
	"ReadLogs": {"viewer", "queue"}, "ListCheckpoints": {"viewer", "queue"}, "GetSeries": {"viewer", "queue"}, "GetReport": {"viewer", "queue"},
	"ListRuns": {"viewer", "queue"},
	// List RPCs omit objects that the caller may not view; see TestListRPCsOmitObjectsThatCallerMayNotView.
	"ListJobs": {"viewer", "anywhere"}, "ListUsage": {"viewer", "anywhere"}, "ListTransfers": {"viewer", "anywhere"},
	"ListArtifacts": {"viewer", "anywhere"}, "ListAccessKeys": {"member", "anywhere"},
	"SubmitJob": {"member", "queue"}, "SubmitJobs": {"member", "queue"}, "PlanJob": {"member", "queue"},
	"RollbackService": {"operator", "own"}, "PlanReservation": {"viewer", "anywhere"}, "DeleteJobs": {"operator", "own"},
	"StopJobs": {"operator", "own"},
	"StopJob":  {"operator", "own"}, "UpdateJobs": {"operator", "own"}, "GiveJob": {"operator", "own"}, "ScaleService": {"operator", "own"}, "Exec": {"operator", "own"}, "SignalJob": {"operator", "own"}, "Forward": {"operator", "own"},
	"ReadContent": {"member", "queue"}, "InspectWorkdir": {"member", "queue"}, "ResolveInput": {"member", "queue"}, "CollectFiles": {"operator", "own"},
	"PreparePush": {"member", "queue"}, "PublishArtifact": {"member", "queue"}, "ChangeArtifact": {"member", "queue"}, "RemoveArtifact": {"member", "queue"},
	"CreateVolume": {"member", "queue"}, "ListVolumes": {"viewer", "anywhere"}, "SaveVolume": {"member", "queue"},
	"ResizeVolume": {"operator", "own"}, "RecoverVolume": {"operator", "own"}, "RemoveVolume": {"operator", "own"},
	"SendContent": {"member", "anywhere"}, "FetchContent": {"member", "anywhere"},
	"SetQueues": {"operator", "queue"}, "CreateAccessKey": {"member", "queue"}, "RemoveAccessKey": {"operator", "own"},
	"SetRole": {"operator", "queue"},
	"SetPool": {"admin", "root"}, "RemovePool": {"admin", "root"}, "ListPools": {"viewer", "anywhere"},
	"CreateReservation": {"operator", "root"}, "RemoveReservation": {"operator", "root"}, "SetSchedulerConfig": {"operator", "root"},
	"RunNodeHook": {"operator", "root"},
	"DrainNode":   {"operator", "root"}, "RepairNode": {"operator", "root"}, "TestNode": {"operator", "root"}, "DivideGPU": {"operator", "root"}, "RemoveNode": {"operator", "root"},
	"CreateJoinToken": {"operator", "queue"},
	"WatchRoutes":     {"gateway", "root"}, "ReportTraffic": {"gateway", "root"}, "ConnectReplica": {"gateway", "root"},

	"IssueGatewayCertificate": {"gateway", "root"},

	"GetAccess": {"admin", "root"}, "SetAccess": {"admin", "root"}, "RevokeAccess": {"admin", "root"}, "CloseAccess": {"admin", "root"},
	"FinishUpgrade": {"admin", "root"}, "HoldUpgrade": {"admin", "root"}, "RemoveServer": {"admin", "root"},
	"Backup": {"admin", "root"}, "GetRecoveryKey": {"admin", "root"}, "Resume": {"admin", "root"},
	"ListSecrets": {"viewer", "anywhere"}, "SetSecret": {"member", "anywhere"}, "RemoveSecret": {"member", "anywhere"}, // The handlers check the queue permissions.
	"AddDestination": {"viewer", "anywhere"}, "ListDestinations": {"viewer", "anywhere"}, "RemoveDestination": {"viewer", "anywhere"},
	"TestDestination": {"viewer", "anywhere"}, "SetNotifySettings": {"admin", "root"},
	"CheckSecurity": {"admin", "root"}, "ListKeys": {"admin", "root"}, "RotateKey": {"admin", "root"}, "ListAudit": {"admin", "root"}, "TakeProfile": {"admin", "root"},
}

var roleRanks = map[string]int{"": 0, "any": 1, "viewer": 1, "member": 2, "operator": 3, "admin": 4}

// testUser is a user in the permission matrix. The user has a role in a queue; out means that the
// user's access is revoked or expired.
type testUser struct {
	name, role, queue string
	out               bool
}

// isAllowed reports whether c should be allowed to make a call that requires the given entry of
// rights.
func (c testUser) isAllowed(right [2]string, queue string, mine bool) bool {
	least, where := right[0], right[1]
	switch {
	case !c.out && least == "none":
		return true
	case c.out || c.role == "":
		return false
	case least == "gateway" || c.role == "gateway":
		return c.role == "admin" || c.role == "gateway" && (least == "gateway" || least == "any")
	case where == "own" && mine:
		least = "member"
	}
	at := where == "anywhere" || c.queue == "/" || where != "root" && c.queue == queue
	return at && roleRanks[c.role] >= roleRanks[least]
}

// requestsForJob returns requests, keyed by RPC name, that refer to the given queue and to a job in
// that queue.
func requestsForJob(queue, job, caller string) map[string]proto.Message {
	spec := func() *pb.JobSpec { s := simpleSpec("new", 1); s.Queue = queue; return s }
	data := &pb.ArtifactRef{Name: "data-" + queue}
	return map[string]proto.Message{
		"DeleteJobs": &pb.DeleteJobsRequest{JobIds: []string{job}, DryRun: true},

		// Each job has a volume of the same name and owner.
		"CreateVolume":  &pb.CreateVolumeRequest{Name: "new", Queue: queue},
		"ResizeVolume":  &pb.ResizeVolumeRequest{Name: job, Queue: queue, LimitBytes: 1 << 30},
		"SaveVolume":    &pb.SaveVolumeRequest{Name: job, Queue: queue},
		"RecoverVolume": &pb.RecoverVolumeRequest{Name: job, Queue: queue},
		"RemoveVolume":  &pb.RemoveVolumeRequest{Name: job, Queue: queue, Version: 9},

		"GetJob": &pb.GetJobRequest{JobId: job}, "WatchJob": &pb.WatchJobRequest{JobId: job}, "ExplainJob": &pb.ExplainJobRequest{JobId: job},
		"GetForecast": &pb.GetForecastRequest{JobId: job}, "ReadLogs": &pb.ReadLogsRequest{JobId: job, Rank: -1}, "ListCheckpoints": &pb.ListCheckpointsRequest{JobId: job}, "GetSeries": &pb.GetSeriesRequest{JobId: job}, "GetReport": &pb.GetReportRequest{JobId: job},
		"ListRuns":  &pb.ListRunsRequest{JobIds: []string{job}},
		"SubmitJob": &pb.SubmitJobRequest{Spec: spec()}, "SubmitJobs": &pb.SubmitJobsRequest{Jobs: []*pb.SubmitJobRequest{{Spec: spec()}}}, "PlanJob": &pb.PlanJobRequest{Spec: spec()},
		"StopJobs": &pb.StopJobsRequest{JobIds: []string{job}},
		"StopJob":  &pb.StopJobRequest{JobId: job}, "UpdateJobs": &pb.UpdateJobsRequest{JobIds: []string{job}, Change: &pb.JobChange{Priority: proto.Int32(40)}}, "GiveJob": &pb.GiveJobRequest{JobId: job, Person: "u-" + caller}, "ScaleService": &pb.ScaleServiceRequest{JobId: job, ReplicasMin: 1, ReplicasMax: 1},
		"Exec":            &pb.ExecInput{Input: &pb.ExecInput_Start{Start: &pb.ExecStart{JobId: job}}},
		"ResolveInput":    &pb.ResolveInputRequest{Queue: queue, Artifact: &pb.ArtifactRef{Name: "model", Version: 1}},
		"RollbackService": &pb.RollbackServiceRequest{JobId: job},
		"InspectWorkdir":  &pb.InspectWorkdirRequest{Queue: queue}, "CollectFiles": &pb.CollectFilesRequest{JobId: job},
		"SignalJob":   &pb.SignalJobRequest{JobId: job, Signal: "USR1"},
		"Forward":     &pb.ForwardInput{Input: &pb.ForwardInput_Start{Start: &pb.ForwardStart{JobId: job}}},
		"ReadContent": &pb.ReadContentRequest{Artifact: data, AsQueue: queue}, "PreparePush": &pb.PreparePushRequest{Name: data.Name, AsQueue: queue},
		"PublishArtifact": &pb.PublishArtifactRequest{Name: data.Name, AsQueue: queue}, "ChangeArtifact": &pb.ChangeArtifactRequest{Change: &pb.ChangeArtifact{Artifact: data, AsQueue: queue}},
		"RemoveArtifact": &pb.RemoveArtifactRequest{Artifact: &pb.ArtifactRef{Name: data.Name, Version: 9}, AsQueue: queue},
		"SetQueues":      &pb.SetQueuesRequest{Remove: []string{queue + "/none"}}, "CreateAccessKey": &pb.CreateAccessKeyRequest{Queue: queue},
		"RemoveAccessKey": &pb.RemoveAccessKeyRequest{Id: apiKeyIDFor(job, caller)}, "SetRole": &pb.SetRoleRequest{Change: &pb.SetRole{Person: "somebody", Role: pb.AccessRole_ACCESS_ROLE_VIEWER, Queue: queue}},
		"CreateJoinToken":  &pb.CreateJoinTokenRequest{Role: roleUser, Person: "by-" + caller + "-" + job, AccessRole: pb.AccessRole_ACCESS_ROLE_VIEWER, Queue: queue},
		"RevokeCredential": &pb.RevokeCredentialRequest{Id: "t-unknown"},
		"CloseAccess":      &pb.CloseAccessRequest{DryRun: true}, "RevokeAccess": &pb.RevokeAccessRequest{Person: "nobody"},
	}
}

// TestEveryRPCEnforcesPermissionMatrix calls every RPC with every role, on the caller's own and
// other users' objects, in the caller's queue and in another queue. It compares the results with
// the rights table, and fails if a user-facing RPC is missing from that table.
func TestEveryRPCEnforcesPermissionMatrix(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	callers := r.createQueuesUsersAndJobs()
	for _, c := range append(callers, testUser{name: "somebody"}) {
		for _, queue := range []string{"vision", "language"} {
			volume := &pb.NewVolume{Definition: &pb.VolumeDefinition{Name: queue + "-of-" + c.name, Queue: queue, LimitBytes: 1 << 20}}
			create := &pb.ChangeVolume{User: c.name, Change: &pb.ChangeVolume_Create{Create: volume}}
			r.mustApply(&pb.Command{Op: &pb.Command_ChangeVolume{ChangeVolume: create}})
		}
	}
	conns := map[string]*grpc.ClientConn{}
	for _, c := range callers {
		conns[c.name] = r.dialAs(server, roleUser, "u-"+c.name)
	}
	forEachRPCMethod(func(full string, m protoreflect.MethodDescriptor) {
		name := auth.ShortMethodName(full)
		if !isUserRPC(full) {
			return
		}
		right, ok := requiredRights[name]
		if !ok {
			t.Errorf("RPC %s has no entry in requiredRights; add the role and scope that it requires", name)
			return
		}
		for _, c := range callers {
			for _, queue := range []string{"vision", "language"} {
				for _, owner := range []string{c.name, "somebody"} {
					req := requestsForJob(queue, queue+"-of-"+owner, c.name)[name]
					if req == nil {
						req = buildMethodTypes()[full].in.New().Interface()
					}
					err := callWithRequest(t, conns[c.name], full, m, req)
					absent := isNotFoundFor(err, queue+"-of-"+owner, "data-"+queue, apiKeyIDFor(queue+"-of-"+owner, c.name)) // A hidden object is reported as not found.
					canSee := c.isAllowed([2]string{"viewer", "queue"}, queue, false)
					if name == "RemoveAccessKey" { // A key is visible only to those who may remove the key.
						canSee = c.isAllowed(right, queue, owner == c.name)
					}
					if absent && canSee {
						t.Errorf("%s by %s returned %v, want the object to be visible to that user", name, c.name, err)
					}
					refused := absent || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED
					if want := !c.isAllowed(right, queue, owner == c.name); refused != want {
						t.Errorf("%s by %s (%s in %q) on an object of %s in queue %s: denied = %v, want %v",
							name, c.name, c.role, c.queue, owner, queue, refused, want)
					}
				}
			}
		}
	})
}

// apiKeyIDFor returns the ID of the API key that a caller removes. Each job and caller has a
// separate key, because a key can be removed only once.
func apiKeyIDFor(job, caller string) string { return "key-" + job + "-by-" + caller }

// isNotFoundFor reports whether err is a not-found error for one of the names.
func isNotFoundFor(err error, names ...string) bool {
	return err != nil && slices.ContainsFunc(names, func(name string) bool {
		return slices.ContainsFunc([]string{"job", "artifact", "API key", "volume"}, func(kind string) bool {
			return strings.Contains(err.Error(), fmt.Sprintf("there is no %s %q", kind, name))
		})
	})
}

// createQueuesUsersAndJobs creates two queues, a user for each role in one queue and in the root
// queue, and a job for each user in both queues.
func (r *fakeCluster) createQueuesUsersAndJobs() []testUser {
	callers := []testUser{{name: "revoked", role: "operator", queue: "vision", out: true}, {name: "expired", role: "operator", queue: "vision", out: true},
		{name: "roleless"}, {name: "gateway", role: "gateway", queue: "/"}, {name: "admin", role: "admin", queue: "/"}}
	for _, role := range []string{"viewer", "member", "operator"} {
		callers = append(callers, testUser{name: role, role: role, queue: "vision"}, testUser{name: role + "-of-all", role: role, queue: "/"})
	}
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "vision", Weight: 1}, {Name: "language", Weight: 1}}}}})
	r.registerNode("n-1", "gpu-1", "127.0.0.1:1", 0)
	for _, queue := range []string{"vision", "language"} {
		digest := sha256.Sum256([]byte(queue))
		r.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: "n-1", User: "root", AsQueue: queue, Queue: queue,
			Version: &pb.ArtifactVersion{Artifact: "data-" + queue, ManifestSha256: digest[:], ContentName: "x", SizeBytes: 1, Files: 1}}}})
	}
	for _, c := range append(callers, testUser{name: "somebody"}) {
		for _, queue := range []string{"vision", "language"} {
			spec := simpleSpec(queue+"-of-"+c.name, 1)
			spec.Queue = queue
			res := r.applyCommands(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: spec.Name, Spec: spec, User: c.name}}})
			r.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: res[0].JobId}}})
		}
		r.registerUser(c) // until now, open access let the user submit to both queues
		r.createKeysToRemove(c)
	}
	r.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Revoke{Revoke: "revoked"}}), newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Close{Close: true}}))
	r.setClockOffset(2 * time.Hour)
	return callers
}

// createKeysToRemove creates the API keys that c tries to remove. A member's own key is personal.
func (r *fakeCluster) createKeysToRemove(c testUser) {
	for _, queue := range []string{"vision", "language"} {
		secret := sha256.Sum256([]byte(queue))
		for _, owner := range slices.Compact([]string{c.name, "somebody"}) {
			key := &pb.AccessKey{Id: apiKeyIDFor(queue+"-of-"+owner, c.name), SecretSha256: secret[:], Queue: queue}
			if owner == c.name && c.role == "member" && c.isAllowed([2]string{"member", "queue"}, queue, true) {
				key.User = c.name
				key.Personal = &pb.PersonalKey{Login: "u-" + c.name}
			}
			r.mustApply(&pb.Command{Op: &pb.Command_CreateAccessKey{CreateAccessKey: &pb.CreateAccessKey{Key: key}}})
		}
	}
}

func newAccessCommand(c *pb.ChangeAccess) *pb.Command {
	return &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: c}}
}

// registerUser registers c as a user with a role and a certificate for the member ID u-NAME. The
// user named "expired" gets a short-lived credential.
func (r *fakeCluster) registerUser(c testUser) {
	r.t.Helper()
	role, queue := pb.AccessRole(pb.AccessRole_value["ACCESS_ROLE_"+strings.ToUpper(c.role)]), c.queue
	if c.role == "" {
		role, queue = pb.AccessRole_ACCESS_ROLE_VIEWER, "vision"
	}
	secret, member := sha256.Sum256([]byte(c.name)), "u-"+c.name
	token := &pb.JoinToken{Id: "t-" + c.name, SecretSha256: secret[:], Role: roleUser, ExpiresMs: time.Now().Add(time.Hour).UnixMilli()}
	if c.name == "expired" { // The credential expires when populate advances the servers' clock.
		token.Id = member
	}
	r.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Admit{Admit: &pb.AdmitPerson{Name: c.name, Role: role, Queue: queue, Token: token}}}))
	if c.name != "expired" {
		r.mustApply(&pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: &pb.ConsumeToken{Id: token.Id, SecretSha256: secret[:], Role: roleUser, MemberId: member}}})
	}
	if c.role == "" {
		r.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Role{Role: &pb.SetRole{Person: c.name, Queue: queue}}}))
	}
}

// TestListRPCsOmitObjectsThatCallerMayNotView checks that a list contains only objects that the caller may view,
// and that filtering does not shorten its pages.
func TestListRPCsOmitObjectsThatCallerMayNotView(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	ctx := testContext(t)
	viewer := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-viewer"))
	all, err := viewer.ListJobs(ctx, &pb.ListJobsRequest{All: true})
	if err != nil || len(all.Jobs) != 12 {
		t.Fatalf("ListJobs() as a viewer returned error %v and %d jobs, want the 12 jobs of queue vision", err, len(all.Jobs))
	}
	paged := 0
	for after := ""; ; {
		page, err := viewer.ListJobs(ctx, &pb.ListJobsRequest{All: true, Limit: 5, After: after})
		if err != nil {
			t.Fatal(err)
		}
		for _, v := range page.Jobs {
			paged, after = paged+1, v.Job.Id
			if v.Job.Spec.Queue != "vision" {
				t.Errorf("ListJobs() returned job %s of queue %s, want only jobs of queue vision", v.Job.Id, v.Job.Spec.Queue)
			}
		}
		if !page.More {
			break
		}
	}
	if paged != 12 {
		t.Errorf("the pages of ListJobs() contain %d jobs, want 12", paged)
	}
	if data, err := viewer.ListArtifacts(ctx, &pb.ListArtifactsRequest{}); err != nil || len(data.Artifacts) != 1 || data.Artifacts[0].Artifact.Name != "data-vision" {
		t.Errorf("ListArtifacts() as a viewer = %v, %v; want only data-vision", data, err)
	}
	operator := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-operator"))
	if keys, err := operator.ListAccessKeys(ctx, &pb.ListAccessKeysRequest{}); err != nil || len(keys.Keys) != 23 || keys.Keys[0].Queue != "vision" {
		t.Errorf("ListAccessKeys() as an operator = %v, %v; want the 23 keys of queue vision", keys, err)
	}
}
