package swarm

import (
	"bufio"
	"bytes"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"golang.org/x/time/rate"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// A manifest that takes seconds to send must not be interrupted by the explanation of a codec.
func TestLargeManifestArrivesOverSlowLink(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "w"), []byte("weights"), 0o644); err != nil {
		t.Fatal(err)
	}
	store, err := chunk.OpenStore(t.TempDir(), chunk.Limits{})
	if err != nil {
		t.Fatal(err)
	}
	m, err := dirtree.SavePath(t.Context(), store, filepath.Join(dir, "w"), dirtree.SaveOptions{})
	if err != nil {
		t.Fatal(err)
	}
	grant := &accessGrant{content: m.Digest(), sealer: newSealersByMode(t)["sealed"]}
	synctest.Test(t, func(t *testing.T) {
		content, err := store.Open(m.Digest())
		if err != nil {
			t.Fatal(err)
		}
		upload := newUploadConn(New(Config{Store: store}), grant, content, &pb.BulkHello{})
		defer upload.close()
		upload.manifest = make([]byte, 4*chunk.MaxSize)
		_, _ = rand.NewChaCha8([32]byte{}).Read(upload.manifest)
		upload.limiter = rate.NewLimiter(chunk.MaxSize, maxFrameBytes)
		here, there := net.Pipe()
		upload.conn = &transport.BulkConn{Conn: here}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_ = upload.run(t.Context()) // fails when the test closes the connection
		}()

		source := &sourceConn{conn: &transport.BulkConn{Conn: there}, reader: bufio.NewReader(there), grant: grant}
		source.controlOut, source.controlIn = newControlStreams(source.conn)
		got, err := source.downloadManifest(int64(len(upload.manifest)))
		if err != nil || !bytes.Equal(got, upload.manifest) {
			t.Errorf("downloadManifest() returned %d bytes and the error %v, want the whole manifest", len(got), err)
		}
		_ = there.Close() // ends the upload
		<-ended
	})
}
