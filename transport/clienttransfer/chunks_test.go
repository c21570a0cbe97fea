package clienttransfer_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/dirgen"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
)

// fakeAgent is a fake agent that serves content transfers from its own store.
type fakeAgent struct {
	pb.UnimplementedAgentServiceServer
	store    *chunk.Store
	direct   clienttransfer.DirectServer
	breakAt  atomic.Int64 // the connection breaks after this many chunks; 0 means never
	received atomic.Int64
}

func (n *fakeAgent) SendContent(stream grpc.BidiStreamingServer[pb.SendContentInput, pb.SendContentOutput]) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	m, err := clienttransfer.ReceiveContent(&countingUploadStream{stream, n}, first.GetStart(), n.store, &n.direct)
	if err != nil {
		return err
	}
	files, bytes := dirtree.Measure(m)
	stat := &pb.ContentStat{Name: m.Name(), SizeBytes: bytes, Files: int32(files)}
	return stream.Send(&pb.SendContentOutput{Output: &pb.SendContentOutput_Whole{Whole: stat}})
}

func (n *fakeAgent) ReadContent(req *pb.ReadContentRequest, stream grpc.ServerStreamingServer[pb.ContentPart]) error {
	return clienttransfer.ServeContent(stream.Context(), n.store, req, stream.Send)
}

var errBroken = errors.New("the cable was pulled")

// countingUploadStream is an upload stream that counts the received chunks, and fails when the
// count reaches the node's breakAt.
type countingUploadStream struct {
	grpc.BidiStreamingServer[pb.SendContentInput, pb.SendContentOutput]
	n *fakeAgent
}

func (c *countingUploadStream) Recv() (*pb.SendContentInput, error) {
	in, err := c.BidiStreamingServer.Recv()
	if in.GetChunk() != nil {
		if at := c.n.breakAt.Load(); c.n.received.Add(1) == at {
			return nil, errBroken
		}
	}
	return in, err
}

// startFakeAgent serves a node over an in-memory connection, and returns the node and a client for
// it.
func startFakeAgent(t *testing.T) (*fakeAgent, pb.AgentServiceClient) {
	t.Helper()
	n := &fakeAgent{store: newStore(t, t.TempDir())}
	listener := bufconn.Listen(1 << 20)
	server := grpc.NewServer(grpc.WaitForHandlers(true)) // Handlers write to the store until they return.
	pb.RegisterAgentServiceServer(server, n)
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	conn, err := grpc.NewClient("passthrough:///node", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return listener.Dial() }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return n, pb.NewAgentServiceClient(conn)
}

func newStore(t *testing.T, dir string) *chunk.Store {
	t.Helper()
	s, err := chunk.OpenStore(dir, chunk.Limits{})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// createModelFiles creates a directory with mib MiB of partly compressible data and one empty file.
func createModelFiles(t *testing.T, mib int) (dir string, out *chunk.LocalFiles) {
	t.Helper()
	dir = t.TempDir()
	random := rand.New(rand.NewPCG(1, 2))
	for i := range mib {
		data := make([]byte, 1<<20)
		for k := range data[:len(data)/2] {
			data[k] = byte(random.Uint32())
		}
		writeTestFile(t, filepath.Join(dir, "model", fmt.Sprintf("layer-%02d", i/3), fmt.Sprint(i)), data)
	}
	writeTestFile(t, filepath.Join(dir, "model", "empty"), nil)
	return dir, hashModelFiles(t, dir)
}

func hashModelFiles(t *testing.T, dir string) *chunk.LocalFiles {
	t.Helper()
	list, err := clienttransfer.ListPush(t.Context(), filepath.Join(dir, "model"), "model", nil)
	if err != nil {
		t.Fatal(err)
	}
	out, err := list.Hash(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func writeTestFile(t *testing.T, path string, data []byte) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o644)); err != nil {
		t.Fatal(err)
	}
}

func pushContent(t *testing.T, api pb.AgentServiceClient, out *chunk.LocalFiles, onProgress func(clienttransfer.Progress)) (*pb.ContentStat, error) {
	t.Helper()
	stream, err := api.SendContent(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return clienttransfer.SendContent(t.Context(), stream, "n-1", out, nil, onProgress)
}

// TestInterruptedPushResumesWithoutCorruptingData pushes a directory, breaks the connection
// partway, resumes the push, pushes the same content again, and then pulls it into another
// directory.
func TestInterruptedPushResumesWithoutCorruptingData(t *testing.T) {
	n, api := startFakeAgent(t)
	dir, out := createModelFiles(t, 12)
	n.breakAt.Store(5)
	if _, err := pushContent(t, api, out, nil); err == nil {
		t.Fatal("SendContent() over a broken connection succeeded, want an error")
	}
	n.breakAt.Store(0)
	n.received.Store(0)
	var last clienttransfer.Progress
	stat, err := pushContent(t, api, out, func(p clienttransfer.Progress) { last = p })
	if err != nil || stat.Name != "model" || stat.SizeBytes != 12<<20 || stat.Files != 13 {
		t.Fatalf("the resumed SendContent() = %v, %v, want \"model\" with 12 MiB in 13 files", stat, err)
	}
	if got := n.received.Load(); got == 0 || got > 10 {
		t.Errorf("the resumed push sent %d chunks, want 1 to 10 because 4 of 14 were stored", got)
	}
	unmoved := n.received.Load()<<20 - last.Moved // the two chunks of the index are short
	if last.Bytes != out.Manifest().TotalSize() || last.Total != last.Bytes || unmoved < 0 || unmoved > 2<<20 || last.Wire > last.Moved {
		t.Errorf("last progress report = %+v, want all bytes complete and Moved equal to the chunks sent", last)
	}
	n.received.Store(0)
	if _, err := pushContent(t, api, out, nil); err != nil || n.received.Load() != 0 {
		t.Errorf("a repeated push sent %d chunks with error %v, want 0 chunks", n.received.Load(), err)
	}
	back := newStore(t, t.TempDir())
	d := out.Manifest().Digest()
	if err := clienttransfer.FetchToStore(t.Context(), d, back, readFrom(api, d)); err != nil {
		t.Fatalf("FetchToStore() failed: %v", err)
	}
	staged := must(dirtree.Stage(t.Context(), back, d, filepath.Join(t.TempDir(), "out"), dirtree.StageOptions{UID: -1}))
	if err := dirgen.Compare(must(dirgen.Read(staged)), must(dirgen.Read(filepath.Join(dir, "model")))); err != nil {
		t.Error(err)
	}
}

func readFrom(api pb.AgentServiceClient, d chunk.Digest) clienttransfer.OpenStreamFunc {
	return func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
		return api.ReadContent(ctx, &pb.ReadContentRequest{ManifestSha256: d[:], Manifest: manifest, Chunks: chunks})
	}
}

func TestPushFailsIfFileChangesAfterHashing(t *testing.T) {
	n, api := startFakeAgent(t)
	dir, out := createModelFiles(t, 2)
	writeTestFile(t, filepath.Join(dir, "model", "layer-00", "1"), make([]byte, 1<<20))
	if _, err := pushContent(t, api, out, nil); !errors.Is(err, chunk.ErrSourceChanged) {
		t.Errorf("SendContent() of a modified file returned %v, want ErrSourceChanged", err)
	}
	if n.store.Has(out.Manifest().Digest()) {
		t.Error("Has() = true after a failed push, want false")
	}
}

func TestMalformedUploadStreamsAreRejected(t *testing.T) {
	_, api := startFakeAgent(t)
	_, out := createModelFiles(t, 1)
	d, text := out.Manifest().Digest(), out.Manifest().Encode()
	start := &pb.SendContentStart{ManifestSha256: d[:], ManifestBytes: int64(len(text))}
	manifest := &pb.SendContentInput{Input: &pb.SendContentInput_Manifest{Manifest: text}}
	chunkOf := func(number, codec int32, data []byte) *pb.SendContentInput {
		return &pb.SendContentInput{Input: &pb.SendContentInput_Chunk{Chunk: &pb.ContentChunk{Number: number, Codec: codec, Data: data}}}
	}
	for name, inputs := range map[string][]*pb.SendContentInput{
		"no digest":        {{Input: &pb.SendContentInput_Start{Start: &pb.SendContentStart{ManifestBytes: 5}}}},
		"a long manifest":  {{Input: &pb.SendContentInput_Start{Start: &pb.SendContentStart{ManifestSha256: d[:], ManifestBytes: 1 << 60}}}},
		"another manifest": {{Input: &pb.SendContentInput_Start{Start: start}}, {Input: &pb.SendContentInput_Manifest{Manifest: make([]byte, len(text))}}},
		"no such chunk":    {{Input: &pb.SendContentInput_Start{Start: start}}, manifest, chunkOf(99, 0, nil)},
		"another chunk":    {{Input: &pb.SendContentInput_Start{Start: start}}, manifest, chunkOf(0, 0, make([]byte, 1<<20))},
		"no such codec":    {{Input: &pb.SendContentInput_Start{Start: start}}, manifest, chunkOf(0, 999, []byte("x"))},
		"too little":       {{Input: &pb.SendContentInput_Start{Start: start}}, manifest},
	} {
		stream, err := api.SendContent(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for _, in := range inputs {
			_ = stream.Send(in)
		}
		_ = stream.CloseSend()
		for err == nil {
			var response *pb.SendContentOutput
			if response, err = stream.Recv(); response.GetWhole() != nil {
				t.Errorf("%s: the node reported complete content, want the upload rejected", name)
			}
		}
	}
}
