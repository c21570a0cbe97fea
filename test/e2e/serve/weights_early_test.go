package serve

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"

	pb "llmos/proto/llmos/v1"
)

// trainerWithLateRank saves the model on rank 0. Rank 1 completes the checkpoint when $1/finish appears.
const trainerWithLateRank = `cd $LLMOS_CHECKPOINT_DIR
if [ $RANK = 0 ]; then until [ -d $1/step-1 ]; do sleep 0.02; done; cp -r $1/step-1 tmp
else until [ -e $1/finish ]; do sleep 0.02; done; mkdir tmp; echo state > tmp/optimizer-1.pt; fi
mv tmp step-1; sleep 1h`

func TestReplicaFetchesWeightsBeforeCheckpointIsComplete(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	s := &servingCluster{Cluster: fixture.Start(t, rig.Config{Servers: 1, Agents: 3, Timing: "fast", NoSharedDir: true})}
	s.api = pb.NewClusterServiceClient(s.API)
	dir := t.TempDir()
	model := newTestModel(t)
	for len(model.data) < 8<<20 { // smaller files travel only with their version
		model.data = append(model.data, byte(model.random.Uint32()))
	}
	model.save(dir+"/base", 0, "w", "")
	s.mustRunCLI("data", "push", dir+"/base", "base")
	const job = `{name: train, count: 2, where: node != agent3, command: [sh, -c, %q, sh, %q], checkpoint: {path: out, ranks: each}}`
	s.mustRunCLI("run", s.writeFile("train.yaml", job, trainerWithLateRank, dir))
	engine := engineFields("policy", 1, "{follow: train, initial: base, reload: /reload}")
	s.mustRunCLI("serve", s.writeFile("policy.yaml", `{%s, where: node = agent3, inputs: [base]}`, engine))
	s.waitForWeights("policy", 1, 0)

	model.save(dir+"/step-1", 1, "w", "")
	want, err := os.ReadFile(dir + "/step-1/model.safetensors")
	s.Must(err)
	var early os.FileInfo
	wait.For(t, "the early file", func() bool {
		files, _ := filepath.Glob(s.Agents[2].DataDir + "/*/partial/*/1")
		for _, file := range files {
			if data, _ := os.ReadFile(file); string(data) == string(want) {
				early, _ = os.Stat(file)
			}
		}
		return early != nil
	})

	s.Must(os.WriteFile(dir+"/finish", nil, 0o644))
	replica := s.waitForWeights("policy", 1, 1)[0]
	answer, err := askEngine(s.Ctx, "http://"+replica.Addr, "", "policy", 0)
	s.Must(err)
	answer.header = "1"
	s.Must(model.check(answer, 1))
	current := s.WaitForJob("policy", "its record", func(*pb.JobView) bool { return true }).Job.Serving.Weights.Current.Content
	var files []string
	wait.For(t, "the sync of the weights", func() bool {
		files, _ = filepath.Glob(fmt.Sprintf("%s/*/objects/%x/2", s.Agents[2].DataDir, current.ManifestSha256))
		return len(files) == 1
	})
	if stored, err := os.Stat(files[0]); err != nil || !os.SameFile(stored, early) {
		t.Errorf("the version does not use the early file (error: %v)", err)
	}
}
