package tenants

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "llmos/proto/llmos/v1"
)

const maxConcurrentRequests = 48 // This limit applies per user, and is below the server's limit on a user's streams.

// validRequestsForRedObjects returns a valid request about red's own objects for each RPC that red may call. The
// test also sends each request with blue's identifiers in place of its text fields.
func validRequestsForRedObjects(node string) map[string]proto.Message {
	own, scratch := &pb.ArtifactRef{Name: "own"}, &pb.ArtifactRef{Name: "scratch"}
	wide := &pb.JobSpec{Name: "planned", Queue: "red", Priority: 100, Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"true"}, Resources: &pb.Resources{Gpus: 2}}}}
	duplicate := &pb.SubmitJobRequest{Spec: &pb.JobSpec{Name: "own", Queue: "red", Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"true"}}}}}
	return map[string]proto.Message{
		"SubmitJob": duplicate, "SubmitJobs": &pb.SubmitJobsRequest{Jobs: []*pb.SubmitJobRequest{duplicate}}, "PlanJob": &pb.PlanJobRequest{Spec: wide},
		"GetJob": &pb.GetJobRequest{JobId: "wide"}, "ExplainJob": &pb.ExplainJobRequest{JobId: "wide"}, "WatchJob": &pb.WatchJobRequest{JobId: "wide"},
		"ListJobs": &pb.ListJobsRequest{Limit: 10}, "WatchChanges": &pb.WatchChangesRequest{}, "StopJob": &pb.StopJobRequest{JobId: "done"},
		"SignalJob":  &pb.SignalJobRequest{JobId: "own", Signal: "CONT"},
		"DeleteJobs": &pb.DeleteJobsRequest{JobIds: []string{"wide"}},
		"StopJobs":   &pb.StopJobsRequest{JobIds: []string{"done"}},
		"UpdateJobs": &pb.UpdateJobsRequest{JobIds: []string{"wide"}, Change: &pb.JobChange{Priority: proto.Int32(40)}},
		"GiveJob":    &pb.GiveJobRequest{JobId: "wide", Person: "rita"}, "ScaleService": &pb.ScaleServiceRequest{JobId: "older", ReplicasMin: 1, ReplicasMax: 1},
		"ReadLogs": &pb.ReadLogsRequest{JobId: "own"}, "GetSeries": &pb.GetSeriesRequest{JobId: "own"}, "GetReport": &pb.GetReportRequest{JobId: "wide"},
		"ListRuns":    &pb.ListRunsRequest{JobIds: []string{"own"}},
		"GetForecast": &pb.GetForecastRequest{JobId: "own"}, "ListCheckpoints": &pb.ListCheckpointsRequest{JobId: "own"},
		"Exec":    &pb.ExecInput{Input: &pb.ExecInput_Start{Start: &pb.ExecStart{JobId: "own", Command: []string{"env"}}}},
		"Forward": &pb.ForwardInput{Input: &pb.ForwardInput_Start{Start: &pb.ForwardStart{JobId: "own", Port: 1}}},

		"ListNodes": &pb.ListNodesRequest{Node: node, Detail: true}, "GetStatus": &pb.GetStatusRequest{Events: true}, "ListQueues": &pb.ListQueuesRequest{},
		"SetQueues": &pb.SetQueuesRequest{Queues: []*pb.Queue{{Name: "red/lab", Parent: "red", Weight: 1}}}, "ListUsage": &pb.ListUsageRequest{},
		"RollbackService": &pb.RollbackServiceRequest{JobId: "older"},
		"PlanReservation": &pb.PlanReservationRequest{Reservation: &pb.Reservation{Name: "all", Nodes: 1, StartMs: time.Now().UnixMilli(), EndMs: time.Now().Add(time.Hour).UnixMilli()}},
		"ListPools":       &pb.ListPoolsRequest{}, "ListReservations": &pb.ListReservationsRequest{}, "GetSchedulerConfig": &pb.GetSchedulerConfigRequest{}, "ListTransfers": &pb.ListTransfersRequest{},

		"ListArtifacts": &pb.ListArtifactsRequest{}, "ReadContent": &pb.ReadContentRequest{Artifact: own, Manifest: true, Chunks: &pb.ContentRanges{Ranges: []*pb.ContentRange{{To: 1}}}},
		"ResolveInput":   &pb.ResolveInputRequest{Queue: "red", Artifact: &pb.ArtifactRef{Name: "wide", Version: 1}},
		"InspectWorkdir": &pb.InspectWorkdirRequest{Queue: "red", Probe: &pb.DirectoryProbe{Path: "/"}}, "CollectFiles": &pb.CollectFilesRequest{JobId: "wide"},
		"PreparePush":     &pb.PreparePushRequest{Name: "pushed", ManifestSha256: make([]byte, 32)},
		"PublishArtifact": &pb.PublishArtifactRequest{Name: "pushed", NodeId: node, ManifestSha256: make([]byte, 32)},
		"SendContent":     &pb.SendContentInput{Input: &pb.SendContentInput_Start{Start: &pb.SendContentStart{NodeId: node, ManifestSha256: make([]byte, 32), ManifestBytes: 1}}},
		"FetchContent":    &pb.FetchContentRequest{NodeId: node, Url: "file:///"},
		"ChangeArtifact":  &pb.ChangeArtifactRequest{Change: &pb.ChangeArtifact{Artifact: own, Tags: []string{"tag"}}}, "RemoveArtifact": &pb.RemoveArtifactRequest{Artifact: scratch},

		"CreateVolume":  &pb.CreateVolumeRequest{Name: "seeded", Queue: "red", NodeId: node, ManifestSha256: make([]byte, 32)},
		"ListVolumes":   &pb.ListVolumesRequest{},
		"ResizeVolume":  &pb.ResizeVolumeRequest{Name: "own", LimitBytes: 1 << 30},
		"SaveVolume":    &pb.SaveVolumeRequest{Name: "own"},
		"RecoverVolume": &pb.RecoverVolumeRequest{Name: "own"},
		"RemoveVolume":  &pb.RemoveVolumeRequest{Name: "scratch"},

		"AddDestination": &pb.AddDestinationRequest{Name: "hook", Kind: pb.DestinationKind_DESTINATION_KIND_WEBHOOK, Address: "http://127.0.0.1:1/hook", Queue: "red",
			Events: []pb.NotifyEvent{pb.NotifyEvent_NOTIFY_EVENT_FAILED}},
		"ListDestinations": &pb.ListDestinationsRequest{}, "TestDestination": &pb.TestDestinationRequest{Name: "hook"}, "RemoveDestination": &pb.RemoveDestinationRequest{Name: "hook"},

		"SetSecret": &pb.SetSecretRequest{Queue: "red", Name: "token", Value: []byte("value")}, "ListSecrets": &pb.ListSecretsRequest{},
		"RemoveSecret":    &pb.RemoveSecretRequest{Queue: "red", Name: "token"},
		"CreateAccessKey": &pb.CreateAccessKeyRequest{Queue: "red"}, "ListAccessKeys": &pb.ListAccessKeysRequest{}, "RemoveAccessKey": &pb.RemoveAccessKeyRequest{Id: "unknown"},
		"CreateJoinToken": &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_USER, Person: "ci", AccessRole: pb.AccessRole_ACCESS_ROLE_VIEWER, Queue: "red"},
		"ListPeople":      &pb.ListPeopleRequest{}, "SetRole": &pb.SetRoleRequest{Change: &pb.SetRole{Person: "vera", Role: pb.AccessRole_ACCESS_ROLE_VIEWER, Queue: "red"}},
		"ListCredentials": &pb.ListCredentialsRequest{}, "RevokeCredential": &pb.RevokeCredentialRequest{Id: "unknown"},
		"Join": &pb.JoinRequest{}, "FindServers": &pb.FindServersRequest{}, "Renew": &pb.RenewRequest{}, "RenewLapsed": &pb.RenewLapsedRequest{}, "GetProvider": &pb.GetProviderRequest{}, "Login": &pb.LoginRequest{},
	}
}

// deniedRPCs lists the RPCs that the server must deny to every user of red, whatever the request.
var deniedRPCs = strings.Fields(`
	RemoveNode DrainNode DivideGPU RepairNode TestNode RunNodeHook CreateReservation RemoveReservation SetPool RemovePool SetSchedulerConfig FinishUpgrade HoldUpgrade RemoveServer
	IssueGatewayCertificate
	WatchRoutes ConnectReplica ReportTraffic GetAccess SetAccess RevokeAccess CloseAccess ListAudit CheckSecurity ListKeys RotateKey TakeProfile Backup GetRecoveryKey Resume
	SetNotifySettings GetSecrets Connect CallBack SubmitForTask GetForTask ChangeRounds GetRounds GetStepImage
	AgentService.ReadLogs AgentService.Exec AgentService.Forward AgentService.SignalTask AgentService.SendContent AgentService.ReadContent
	AgentService.UploadPart AgentService.CommitUpload AgentService.FindStored AgentService.ExtractWeights AgentService.ImportImage
	AgentService.StatContent AgentService.ListQuarantine AgentService.FetchContent AgentService.Probe AgentService.DivideGPU AgentService.RepairNode
	AgentService.TestNode AgentService.RunNodeHook AgentService.KeepLogs AgentService.Summon AgentService.ProbeDirectory AgentService.StoreWrittenFiles AgentService.StoreSavedFiles
	AgentService.GetGangList AgentService.ListManaged AgentService.DeleteManaged
`)

// endlessRPCs are read only up to their first message.
var endlessRPCs = []string{"WatchJob", "WatchChanges"}

// extraRoutes lists the HTTP routes that have no RPC, with a request for each of blue's objects.
var extraRoutes = map[string][]string{
	"/api/v1/jobs/{job_id}/outputs/{artifact}": {"/api/v1/jobs/export/outputs/weights", "/api/v1/jobs/done/outputs/weights"},
	"/api/v1/jobs/{job_id}/ranks/{rank}":       {"/api/v1/jobs/work/ranks/0"},
	"/api/v1/volumes/{name}/files":             {"/api/v1/volumes/database/files", "/api/v1/volumes/database/files?queue=blue"},
	"/api/v1/usage:csv":                        {"/api/v1/usage:csv", "/api/v1/usage:csv?queue=blue"},
}

var allMethods = sync.OnceValue(func() map[string]protoreflect.MethodDescriptor {
	methods := map[string]protoreflect.MethodDescriptor{}
	protoregistry.GlobalFiles.RangeFilesByPackage("llmos.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service, prefix := file.Services().Get(i), ""
			if service.Name() == "AgentService" { // AgentService has some of the same method names as ClusterService.
				prefix = "AgentService."
			}
			for k := range service.Methods().Len() {
				methods[prefix+string(service.Methods().Get(k).Name())] = service.Methods().Get(k)
			}
		}
		return true
	})
	return methods
})

func findMethod(name string) protoreflect.MethodDescriptor { return allMethods()[name] }

// TestIsolationTestCoversEveryRPC fails until a new RPC is added to validRequestsForRedObjects or deniedRPCs.
func TestIsolationTestCoversEveryRPC(t *testing.T) {
	requests := validRequestsForRedObjects("")
	for name, method := range allMethods() {
		req, denied := requests[name], slices.Contains(deniedRPCs, name)
		if (req != nil) == denied || req != nil && req.ProtoReflect().Descriptor() != method.Input() {
			t.Errorf("%s needs either a request in validRequestsForRedObjects or an entry in deniedRPCs", name)
		}
	}
	if listed := len(requests) + len(deniedRPCs); listed != len(allMethods()) {
		t.Errorf("validRequestsForRedObjects and deniedRPCs list %d RPCs, want all %d", listed, len(allMethods()))
	}
}

// startRedJobs creates the objects that validRequestsForRedObjects refers to.
func (c *tenantCluster) startRedJobs() {
	rita := c.users["rita"]
	_, err := pb.NewSecretServiceClient(rita.conn).SetSecret(c.Ctx, &pb.SetSecretRequest{Queue: "red", Name: "own", Value: []byte("value")})
	c.Must(err)
	c.mustRunCLI(rita, "volume", "create", "own")
	c.mustRunCLI(rita, "volume", "create", "scratch")
	done := c.shellJobSpec("done", "red", "echo red | tee own scratch")
	done.Roles[0].Outputs = []*pb.OutputSpec{{Path: "own", Artifact: "own"}, {Path: "scratch", Artifact: "scratch"}}
	if v := c.waitForJobAs(rita, c.submitJob(rita, done), isFinished); v.Job.State != pb.JobState_JOB_STATE_SUCCEEDED {
		c.T.Fatalf("red's ordinary job ended as %v, want SUCCEEDED", v.Job)
	}
	c.waitForLogAs(rita, c.submitJob(rita, c.shellJobSpec("own", "red", "echo ready; exec sleep 3600")), "ready")
	wide := c.shellJobSpec("wide", "red", "true")
	wide.Roles[0].Resources.Gpus = 2
	c.waitForJobAs(rita, c.submitJob(rita, wide), func(v *pb.JobView) bool { return v.WaitingReason != "" })
}

// checkRPCIsolation calls every RPC and HTTP route as each user of red.
func (c *tenantCluster) checkRPCIsolation(blue *blueTeam, red []*loggedInUser) {
	requests := validRequestsForRedObjects(c.Agents[0].Name)
	var calls sync.WaitGroup
	for _, u := range red {
		slots := make(chan struct{}, maxConcurrentRequests)
		for name, method := range allMethods() {
			if requests[name] == nil {
				if _, err := c.callRPC(u, method, newMessage(method.Input())); status.Code(err) != codes.PermissionDenied && status.Code(err) != codes.Unimplemented {
					c.T.Errorf("the RPC %s by %s returned %v, want PermissionDenied or Unimplemented", name, u.name, err)
				}
				continue
			}
			for _, req := range withBlueIdentifiers(requests[name], blue) {
				slots <- struct{}{}
				calls.Go(func() {
					defer func() { <-slots }()
					text, _ := c.callRPC(u, method, req)
					c.checkNoMarker(fmt.Sprintf("%s{%v} by %s", name, req, u.name), text+c.callOverHTTP(u, method, req))
				})
			}
		}
		c.checkExtraRouteIsolation(u)
	}
	calls.Wait()
	for name, req := range map[string]any{"GetJob": &pb.GetJobRequest{JobId: "work"}, "ReadLogs": &pb.ReadLogsRequest{JobId: "work"}, "ListJobs": &pb.ListJobsRequest{}} {
		text, err := c.callRPC(c.users["bea"], findMethod(name), req)
		if overHTTP := c.callOverHTTP(c.users["bea"], findMethod(name), req.(proto.Message)); !strings.Contains(text, blueMarker) || !strings.Contains(overHTTP, blueMarker) {
			c.T.Errorf("the RPC %s by blue lacks the marker, want it over both gRPC (error %v) and HTTP (body %s)", name, err, overHTTP)
		}
	}
}

// withBlueIdentifiers returns req, and copies of req in which one field has one of blue's values.
// Job specs are left to checkJobFieldIsolation.
func withBlueIdentifiers(req proto.Message, blue *blueTeam) []proto.Message {
	out := []proto.Message{req}
	var walk func(m protoreflect.Message, path []protoreflect.FieldDescriptor)
	walk = func(m protoreflect.Message, path []protoreflect.FieldDescriptor) {
		for i := range m.Descriptor().Fields().Len() {
			f := m.Descriptor().Fields().Get(i)
			at := append(slices.Clip(path), f)
			switch {
			case f.IsMap() || f.ContainingOneof() != nil && !f.ContainingOneof().IsSynthetic() && !m.Has(f):
			case f.Kind() == protoreflect.StringKind:
				for _, id := range blue.identifiers {
					out = append(out, withField(req, at, protoreflect.ValueOfString(id)))
				}
			case f.Kind() == protoreflect.BytesKind:
				for _, digest := range blue.digests {
					out = append(out, withField(req, at, protoreflect.ValueOfBytes(digest)))
				}
			case f.Message() != nil && f.Message().Name() != "JobSpec":
				walk(newMessage(f.Message()).ProtoReflect(), at)
			}
		}
	}
	walk(req.ProtoReflect(), nil)
	return out
}

// withField returns a copy of m in which the field at path has a value. For a list, the path leads
// to the first element.
func withField(m proto.Message, path []protoreflect.FieldDescriptor, value protoreflect.Value) proto.Message {
	m = proto.Clone(m)
	at := m.ProtoReflect()
	for _, f := range path[:len(path)-1] {
		switch {
		case !f.IsList():
			at = at.Mutable(f).Message()
		case at.Has(f):
			at = at.Get(f).List().Get(0).Message()
		default:
			at = at.Mutable(f).List().AppendMutable().Message()
		}
	}
	if last := path[len(path)-1]; last.IsList() {
		at.Clear(last)
		at.Mutable(last).List().Append(value)
	} else {
		at.Set(last, value)
	}
	return m
}

func newMessage(d protoreflect.MessageDescriptor) proto.Message {
	messageType, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		panic(err)
	}
	return messageType.New().Interface()
}

// callRPC makes an RPC, and returns the wire form of all responses followed by the error's text.
func (c *tenantCluster) callRPC(u *loggedInUser, method protoreflect.MethodDescriptor, req any) (responseText string, _ error) {
	ctx, cancel := context.WithCancel(c.Ctx)
	defer cancel()
	stream, err := u.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name()))
	if err != nil {
		return "", err
	}
	_, _ = stream.SendMsg(req), stream.CloseSend() // RecvMsg returns any error of these two calls.
	var text []byte
	for {
		resp := newMessage(method.Output())
		if err = stream.RecvMsg(resp); err != nil {
			break
		}
		text, _ = proto.MarshalOptions{}.MarshalAppend(text, resp)
		if slices.Contains(endlessRPCs, string(method.Name())) {
			break
		}
	}
	if err == nil || err == io.EOF {
		return string(text), nil
	}
	return fmt.Sprint(string(text), err, status.Convert(err).Details()), err
}

var pathParameter = regexp.MustCompile(`\{[^}]*\}`)

// httpRoute returns the HTTP method and path of an RPC. The path is empty if the RPC has no route.
func httpRoute(method protoreflect.MethodDescriptor) (verb, path string, hasBody bool) {
	rule, _ := proto.GetExtension(method.Options(), annotations.E_Http).(*annotations.HttpRule)
	for verb, path := range map[string]string{"GET": rule.GetGet(), "POST": rule.GetPost(), "PUT": rule.GetPut(), "PATCH": rule.GetPatch(), "DELETE": rule.GetDelete()} {
		if path != "" {
			return verb, "/api" + path, rule.Body == "*"
		}
	}
	return "", "", false
}

// callOverHTTP sends req to the route of an RPC, if it has one, and returns the response's body.
func (c *tenantCluster) callOverHTTP(u *loggedInUser, method protoreflect.MethodDescriptor, req proto.Message) (responseText string) {
	verb, path, hasBody := httpRoute(method)
	if path == "" {
		return ""
	}
	body, _ := protojson.MarshalOptions{UseProtoNames: true}.Marshal(req)
	var fields map[string]any
	_ = json.Unmarshal(body, &fields)
	path = pathParameter.ReplaceAllStringFunc(path, func(parameter string) string {
		name := strings.Trim(parameter, "{}")
		defer delete(fields, name)
		return url.PathEscape(fmt.Sprint(fields[name]))
	})
	if !hasBody {
		query := url.Values{}
		for name, value := range fields {
			query.Set(name, strings.Trim(fmt.Sprint(value), "[]"))
		}
		path, body = path+"?"+query.Encode(), nil
	}
	return c.sendAPIRequest(u, verb, path, string(body), slices.Contains(endlessRPCs, string(method.Name())))
}

// sendAPIRequest sends an HTTP request to the API. It returns the response's body, or only the
// first line.
func (c *tenantCluster) sendAPIRequest(u *loggedInUser, verb, path, body string, firstLine bool) (responseText string) {
	req, err := http.NewRequestWithContext(c.Ctx, verb, "https://"+c.Servers[0].Addr+path, strings.NewReader(body))
	if err != nil {
		c.T.Errorf("cannot create the request %s %s: %v", verb, path, err)
		return ""
	}
	req.Header.Set("Authorization", "Bearer "+u.token)
	req.Header.Set("Content-Type", "application/json")
	resp, err := u.http.Do(req)
	if err != nil {
		c.T.Errorf("%s %s failed with %v, want an HTTP response", verb, path, err)
		return ""
	}
	defer resp.Body.Close()
	if firstLine {
		line, _ := bufio.NewReader(resp.Body).ReadString('\n')
		return line
	}
	text, _ := io.ReadAll(resp.Body)
	return string(text)
}

// checkExtraRouteIsolation requests the routes that have no RPC, and checks that the OpenAPI
// document has no others.
func (c *tenantCluster) checkExtraRouteIsolation(u *loggedInUser) {
	var document struct{ Paths map[string]any }
	c.Must(json.Unmarshal([]byte(c.sendAPIRequest(u, "GET", "/api/openapi.json", "", false)), &document))
	for _, method := range allMethods() {
		_, path, _ := httpRoute(method)
		delete(document.Paths, path)
	}
	for route := range document.Paths {
		if extraRoutes[route] == nil {
			c.T.Errorf("the OpenAPI route %s has no RPC and no test request; add it to extraRoutes", route)
		}
	}
	for _, paths := range extraRoutes {
		for _, path := range paths {
			c.checkNoMarker(path+" by "+u.name, c.sendAPIRequest(u, "GET", path, "", false))
		}
	}
}
