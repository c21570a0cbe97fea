package api

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"

	"llmos/agent/content"
	"llmos/agent/content/save"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
)

const notUploadedMessage = "node gpu-2 has no recent upload of this content from you"

// startContentAgent serves a real content store as the node n-2.
type contentAgent struct {
	pb.UnimplementedAgentServiceServer
	service *content.Service
	dir     string
}

func (t *teamCluster) startContentAgent() *contentAgent {
	a := &contentAgent{dir: t.t.TempDir()}
	manager, err := content.NewManager(content.ManagerOptions{Dir: a.dir, Site: taskenv.Site{NodeName: "gpu-2", TasksDir: t.t.TempDir()}, Log: t.log,
		Report: func(*pb.CheckpointReport) {}})
	t.mustSucceed(nil, err)
	manager.Store.Reserve, a.service = 0, content.NewService(manager, save.NewResults(manager))
	port, err := transport.Listen("127.0.0.1:0", t.issueCredentials(roleAgent, "n-2"), t.log)
	t.mustSucceed(nil, err)
	s := grpc.NewServer(append(transport.GRPCServerOptions(), grpc.WaitForHandlers(true))...)
	pb.RegisterAgentServiceServer(s, a)
	go s.Serve(port.Listener(transport.ProtoGRPC))
	go a.service.ServeDirect(port.Listener(transport.ProtoDirect))
	go port.Serve()
	t.t.Cleanup(func() { s.Stop(); port.Close() })
	t.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: "n-2", Name: "gpu-2", Addr: port.Addr().String(), BootId: "boot",
		CpuMilli: 1000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20099, TaskUser: "train"}}}})
	return a
}

func (a *contentAgent) SendContent(stream grpc.BidiStreamingServer[pb.SendContentInput, pb.SendContentOutput]) error {
	return a.service.SendContent(stream)
}

func (a *contentAgent) StatContent(ctx context.Context, req *pb.StatContentRequest) (*pb.ContentStat, error) {
	return a.service.StatContent(ctx, req)
}

func (a *contentAgent) FetchContent(req *pb.FetchContentRequest, stream grpc.ServerStreamingServer[pb.FetchProgress]) error {
	req.Outside = false // the test's HTTP server listens on loopback
	return a.service.FetchContent(req, stream)
}

// writeLocalModel returns a directory with one file of 100 bytes for each letter.
func (t *teamCluster) writeLocalModel(letters string) (*chunk.LocalFiles, []byte) {
	var list []chunk.TreeFile
	for _, letter := range []byte(letters) {
		list = append(list, chunk.TreeFile{Path: string(letter), Mode: 0o644, Size: 100, Data: bytes.Repeat([]byte{letter}, 100)})
	}
	files, err := chunk.HashFiles(t.ctx, "model", list, nil, nil)
	t.mustSucceed(nil, err)
	d := files.Manifest().Digest()
	return files, d[:]
}

// uploadFiles sends files to n-2 and checks the number of bytes that the node requested.
func (t *teamCluster) uploadFiles(ctx context.Context, api pb.ClusterServiceClient, files *chunk.LocalFiles, want int64) {
	t.t.Helper()
	stream, err := api.SendContent(ctx)
	t.mustSucceed(nil, err)
	var last clienttransfer.Progress
	t.mustSucceed(clienttransfer.SendContent(ctx, stream, "n-2", files, nil, func(p clienttransfer.Progress) { last = p }))
	if last.Moved != want {
		t.t.Errorf("SendContent() uploaded %d bytes, want %d", last.Moved, want)
	}
}

func (t *teamCluster) publishArtifact(user, name string, digest []byte) error {
	_, err := t.clusterClient(user).PublishArtifact(t.ctx, &pb.PublishArtifactRequest{Name: name, NodeId: "n-2", ManifestSha256: digest})
	return err
}

func (t *teamCluster) pushModel(user, name, letters string, wantBytes int64) []byte {
	t.t.Helper()
	files, digest := t.writeLocalModel(letters)
	t.uploadFiles(t.ctx, t.clusterClient(user), files, wantBytes)
	t.mustSucceed(nil, t.publishArtifact(user, name, digest))
	return digest
}

func TestKnowingDigestDoesNotGrantAccessToOtherTeamsData(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	digest := c.pushModel("bea", "secret", "ab", 200)
	for _, user := range []string{"rita", "olga"} {
		hidden, missing := c.publishArtifact(user, "copy", digest), c.publishArtifact(user, "copy", make([]byte, 32))
		c.wantError(hidden, notFound, notUploadedMessage)
		if hidden == nil || missing == nil || hidden.Error() != missing.Error() {
			t.Errorf("the error for hidden content is %v, want the same as for missing content: %v", hidden, missing)
		}
	}
	for _, user := range []string{"rita", "oscar", "nina"} { // User nina comes last, because everyone can read the copy that nina publishes.
		want := user != "rita"
		to, err := c.clusterClient(user).PreparePush(c.ctx, &pb.PreparePushRequest{Name: "copy-" + user, ManifestSha256: digest})
		if err != nil || to.Held != want {
			t.Errorf("PreparePush by %s: %v, %v; want held = %v", user, to, err, want)
		}
		if want {
			c.mustSucceed(nil, c.publishArtifact(user, "copy-"+user, digest))
		}
	}
}

func TestUploadingOnlyManifestDoesNotGrantAccessToData(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	secret := c.pushModel("bea", "secret", "ab", 200)
	for _, letters := range []string{"ab", "a"} { // "ab" is the stored manifest; "a" is a new manifest that lists a stored file.
		files, digest := c.writeLocalModel(letters)
		text := files.Manifest().Encode()
		stream, err := c.clusterClient("rita").SendContent(c.ctx)
		c.mustSucceed(nil, err)
		c.mustSucceed(nil, stream.Send(&pb.SendContentInput{Input: &pb.SendContentInput_Start{Start: &pb.SendContentStart{NodeId: "n-2", ManifestSha256: digest,
			ManifestBytes: int64(len(text)), Uploader: &pb.ContentUploader{Id: `"rita"`, ReadsAll: true, Readable: [][]byte{secret}}}}}))
		if out, err := stream.Recv(); !out.GetManifestWanted() {
			t.Fatalf("the upload stream returned %v, %v; want a request for the manifest", out, err)
		}
		c.mustSucceed(nil, errors.Join(stream.Send(&pb.SendContentInput{Input: &pb.SendContentInput_Manifest{Manifest: text}}), stream.CloseSend()))
		out, err := stream.Recv()
		if r := out.GetChunksWanted().GetRanges(); len(r) != 1 || int(r[0].To-r[0].From) != len(letters) {
			t.Errorf("the upload stream returned %v, %v; want a request for all chunks", out, err)
		}
		_, err = stream.Recv()
		c.wantError(err, invalid, "the transfer ended")
		c.wantError(c.publishArtifact("rita", "copy", digest), notFound, notUploadedMessage)
	}
}

func TestPushSendsOnlyChunksThatAreCorruptOrUnreadableByUser(t *testing.T) {
	c := newTeamCluster(t)
	agent := c.startContentAgent()
	digest := c.pushModel("bea", "blue-model", "abc", 300)
	c.pushModel("rita", "red-model", "abc", 300)
	c.pushModel("ralf", "red-model", "abc", 0)
	c.pushModel("ralf", "red-model", "abcd", 100)
	c.pushModel("bea", "blue-model", "abde", 200)

	stored, _ := filepath.Glob(filepath.Join(agent.dir, "objects", chunk.Digest(digest).String(), "3"))
	if len(stored) != 1 {
		t.Fatalf("the content store has the data files %v, want exactly 1", stored)
	}
	c.mustSucceed(nil, os.WriteFile(stored[0], make([]byte, 100), 0o600))
	c.pushModel("olga", "red-model", "abc", 100)
}

func TestPublishingArtifactRequiresUploadWithSameIdentity(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	files, digest := c.writeLocalModel("a")
	c.uploadFiles(c.ctx, c.clusterClient("rita"), files, 100)
	limited := c.redeemToken(c.createToken("olga", &pb.CreateJoinTokenRequest{Person: "rita"}))
	c.wantError(c.publishArtifact("ralf", "model", digest), notFound, notUploadedMessage)
	c.wantError(c.publishArtifact(limited, "model", digest), notFound, notUploadedMessage)
	c.pushModel(limited, "model", "a", 100)
}

func TestTaskCanPushArtifactContent(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	secret := c.pushModel("bea", "secret", "a", 100)
	task, ctx := c.startJob(c.mustSubmit("rita", jobWithSubmitPermission("driver", "red")))
	req := &pb.PublishArtifactRequest{Name: "model", NodeId: "n-2", ManifestSha256: secret}
	_, err := task.PublishArtifact(ctx, req)
	c.wantError(err, notFound, notUploadedMessage)
	files, _ := c.writeLocalModel("a")
	c.uploadFiles(ctx, task, files, 100)
	c.mustSucceed(task.PublishArtifact(ctx, req))
}

func TestOnlyImporterCanPublishImportedContent(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("weights")) }))
	defer web.Close()
	stream, err := c.clusterClient("bea").FetchContent(c.ctx, &pb.FetchContentRequest{NodeId: "n-2", Url: web.URL + "/model", UploaderId: `"rita"`})
	var last *pb.FetchProgress
	for err == nil && last.GetWhole() == nil {
		last, err = stream.Recv()
	}
	c.mustSucceed(nil, err)
	c.wantError(c.publishArtifact("rita", "copy", last.ManifestSha256), notFound, notUploadedMessage)
	c.mustSucceed(nil, c.publishArtifact("bea", "model", last.ManifestSha256))
}
