package drills

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// startSeaweedFS starts an S3 server on loopback, and returns the location of an empty bucket.
func startSeaweedFS(t *testing.T) (storeURL string) {
	weed, dir, port := programPathOrSkip(t, "weed"), t.TempDir(), freePort(t)
	identities := filepath.Join(dir, "s3.json")
	mustSucceed(t, os.WriteFile(identities, []byte(`{"identities":[{"name":"test","credentials":[{"accessKey":"key","secretKey":"secret"}],"actions":["Admin"]}]}`), 0o600))
	args := []string{"server", "-dir", dir, "-ip", "127.0.0.1", "-ip.bind", "127.0.0.1", "-master.volumeSizeLimitMB", "256", "-volume.max", "50", "-master.telemetry=false",
		"-s3", "-s3.port.iceberg", "0", "-s3.config", identities, "-s3.port", port, "-s3.port.grpc", freePort(t)}
	for _, part := range []string{"master", "volume", "filer"} {
		args = append(args, "-"+part+".port", freePort(t), "-"+part+".port.grpc", freePort(t))
	}
	startBackgroundProgram(t, weed, args...)
	client, err := minio.New("127.0.0.1:"+port, &minio.Options{Creds: credentials.NewStaticV4("key", "secret", ""), MaxRetries: 1})
	mustSucceed(t, err)
	wait.NoError(t, func() error { return client.MakeBucket(t.Context(), "runs", minio.MakeBucketOptions{}) })
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	t.Setenv("AWS_ACCESS_KEY_ID", "key")
	return "s3://runs/llmos?endpoint=http://127.0.0.1:" + port
}

// lossLines returns the sorted losses in a log of testdata/train.py.
func lossLines(log string) []string {
	return slices.Sorted(slices.Values(regexp.MustCompile(`loss of rank \d+ at step \d+: [0-9.e-]+`).FindAllString(log, -1)))
}

// TestPyTorchJobSurvivesDeletionOfCluster compares an uninterrupted run with a run whose cluster is
// deleted at step 25. The first run has the wrong credentials for the store.
func TestPyTorchJobSurvivesDeletionOfCluster(t *testing.T) {
	store := startSeaweedFS(t)
	script, err := filepath.Abs("testdata/train.py")
	mustSucceed(t, err)
	writeJob := func(holdAtStep int) string {
		path := filepath.Join(t.TempDir(), "train.yaml")
		mustSucceed(t, os.WriteFile(path, fmt.Appendf(nil, "name: train\ncount: 2\nspread: node\nframework: pytorch\ncommand: [%q, %q]\nenv: {OMP_NUM_THREADS: '1', HOLD_AT: '%d'}\ncheckpoint: {ranks: each}\nstore: %q\n",
			os.Getenv("LLMOS_TEST_TORCH_PYTHON"), script, holdAtStep, store), 0o644))
		return path
	}
	job := writeJob(0)

	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	reference := startCluster(t, rig.Config{Servers: 1, Agents: 2})
	want := lossLines(reference.mustRunCLI("run", "--follow", job))
	reference.WaitForOutput("access denied", "checkpoints", "train")
	t.Logf("with the wrong credentials:\n%s%s", reference.mustRunCLI("why", "train"), reference.mustRunCLI("checkpoints", "train"))
	reference.Close()

	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	first := startCluster(t, rig.Config{Servers: 1, Agents: 2})
	first.mustRunCLI("run", writeJob(25))
	first.WaitForOutput("loss of rank 0 at step 25", "logs", "train")
	first.WaitForOutput("loss of rank 1 at step 25", "logs", "train")
	first.WaitForOutput("has step 20", "checkpoints", "train")
	before := first.mustRunCLI("logs", "train")
	for _, p := range slices.Concat(first.Servers, first.Agents) {
		p.KillHost()
	}
	mustSucceed(t, os.RemoveAll(first.Dir))

	second := startCluster(t, rig.Config{Servers: 1, Agents: 2})
	after := second.mustRunCLI("run", "--follow", "--resume", "store:train", job)
	if strings.Contains(after, "at step 20:") || !strings.Contains(after, "at step 21:") {
		t.Errorf("the resumed job printed\n%s\nwant it to start at step 21", after)
	}
	if got := slices.Compact(lossLines(before + after)); len(want) != 80 || !slices.Equal(got, want) {
		t.Errorf("the losses are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	second.WaitForOutput("has step 40", "checkpoints", "train")
	t.Logf("the store has:\n%s", second.mustRunCLI("checkpoints", "--store", store, "train"))
}
