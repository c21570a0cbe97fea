// Package kubernetes tests the container image, the Helm chart and the Compose file with real
// Kubernetes and Docker. `make e2e-kubernetes` builds the packages and runs the tests.
package kubernetes

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

const commandTimeout = 6 * time.Minute

// packageFile returns the path of this commit's package with the given suffix.
func packageFile(t *testing.T, suffix string) string {
	t.Helper()
	dir := os.Getenv("LLMOS_TEST_PACKAGES")
	if dir == "" || os.Getenv("KUBE_TOOLS") == "" {
		t.Skip("run this test with make e2e-kubernetes")
	}
	return filepath.Join(dir, "llmos-"+command{"../../../deploy/packages/version"}.must(t)+"-"+suffix)
}

// command is a program and its leading arguments.
type command []string

func (c command) with(args ...string) command { return append(c[:len(c):len(c)], args...) }

// run returns the command's standard output without surrounding white space.
func (c command) run(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	all := c.with(args...)
	cmd := exec.CommandContext(ctx, all[0], all[1:]...)
	var stderr bytes.Buffer
	cmd.Stderr, cmd.WaitDelay = &stderr, time.Second
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", strings.Join(all, " "), err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (c command) must(t *testing.T, args ...string) string {
	t.Helper()
	out, err := c.run(args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// query runs an llmos command and decodes its JSON output.
func (c command) query(into proto.Message, args ...string) error {
	out, err := c.with(args...).run("-o", "json")
	if err != nil {
		return err
	}
	return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(out), into)
}

// finishedJob waits until the named job has succeeded, and returns the job.
func finishedJob(t *testing.T, llmos command, name string) *pb.Job {
	t.Helper()
	llmos.must(t, "wait", name, "--timeout", "5m")
	var list pb.ListJobsResponse
	if err := llmos.query(&list, "ps", "--all"); err != nil {
		t.Fatal(err)
	}
	for _, view := range list.Jobs {
		if view.Job.Spec.Name == name {
			return view.Job
		}
	}
	t.Fatalf("llmos ps does not list the job %s", name)
	return nil
}

// checkNodes returns an error unless the cluster has exactly count nodes, all of them ready.
func checkNodes(llmos command, count int) error {
	var status pb.ClusterStatus
	if err := llmos.query(&status, "status"); err != nil {
		return err
	}
	if int(status.NodesReady) != count || int(status.NodesTotal) != count {
		return fmt.Errorf("%d of %d nodes are ready, want %d of %[3]d", status.NodesReady, status.NodesTotal, count)
	}
	return nil
}
