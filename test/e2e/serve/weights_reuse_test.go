package serve

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"

	pb "llmos/proto/llmos/v1"
)

// TestReplicaNodeReusesFilesAndHoldsSecondCopy also checks that no idle node fetches the weights while the
// replica's node syncs them.
func TestReplicaNodeReusesFilesAndHoldsSecondCopy(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	const versions = 4
	s := &servingCluster{Cluster: fixture.Start(t, rig.Config{Servers: 1, Agents: 4, Timing: "fast"})}
	s.api = pb.NewClusterServiceClient(s.API)
	dir := t.TempDir()
	model := newTestModel(t)
	model.save(dir+"/base", 0, "w", "")
	s.mustRunCLI("data", "push", dir+"/base", "base")
	s.mustRunCLI("run", s.writeFile("train.yaml", `{name: train, where: node = agent1, command: [sh, -c, %q, sh, %q], checkpoint: {path: out, copies: 1}}`, copyingTrainer, dir))
	s.mustRunCLI("serve", s.writeFile("policy.yaml", `{%s, where: node = agent2, inputs: [base]}`, engineFields("policy", 1, "{follow: train, initial: base, reload: /reload, update: together}")))
	s.waitForWeights("policy", 1, 0)

	var distinct []os.FileInfo
	var current *pb.ArtifactRef
	for version := int64(1); version <= versions; version++ {
		model.save(fmt.Sprintf("%s/step-%d", dir, version), version, "w", "")
		replica := s.waitForWeights("policy", 1, version)[0]
		answer, err := askEngine(s.Ctx, "http://"+replica.Addr, "", "policy", 0)
		s.Must(err)
		answer.header = fmt.Sprint(version)
		s.Must(model.check(answer, version))
		current = s.WaitForJob("policy", "its record", func(*pb.JobView) bool { return true }).Job.Serving.Weights.Current.Content
		var files []string
		wait.For(t, "the sync of the weights", func() bool {
			files, _ = filepath.Glob(fmt.Sprintf("%s/*/objects/%x/2", s.Agents[1].DataDir, current.ManifestSha256))
			return len(files) == 1
		})
		// The descriptor keeps a new file from getting the same inode number.
		inode, err := os.OpenFile(files[0], unix.O_PATH, 0)
		s.Must(err)
		defer inode.Close()
		info, err := inode.Stat()
		s.Must(err)
		if !slices.ContainsFunc(distinct, func(other os.FileInfo) bool { return os.SameFile(info, other) }) {
			distinct = append(distinct, info)
		}
	}
	if len(distinct) == versions {
		t.Errorf("the node stored %d versions in as many files, want it to reuse files", versions)
	}
	for _, idle := range s.Agents[2:] {
		log, err := os.ReadFile(idle.LogFile)
		s.Must(err)
		if strings.Contains(string(log), current.Name) {
			t.Errorf("%s has fetched the weights, want only the replica's node to do so:\n%s", idle.Name, idle.LogTail())
		}
	}
}
