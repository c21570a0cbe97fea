package checkpoints

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// Each attempt checks the shards of the earlier attempts and the addresses of all ranks, and then saves.
const largeGangJob = `name: wide
count: %[1]d
framework: tensorflow
retries: 2
resources: {cpu: 10m, memory: 16Mi, gpus: 1}
checkpoint: {path: out, ranks: each}
command: |
  set -e
  test $(echo "$TF_CONFIG" | grep -oE ':[0-9]{4,5}"' | wc -l) = %[1]d
  for step in $(seq $((LLMOS_EPOCH - 1))); do
    test $(cat out/step-$step/shard-* | sort -u | wc -l) = %[1]d
  done
  mkdir -p out/.new
  echo $RANK >out/.new/shard-$RANK
  mv out/.new out/step-$LLMOS_EPOCH
  exec sleep 600
`

// The assignments of this gang lack the lists of ranks and parts, which the nodes pass on to each other.
func TestLargeGangRestoresAllShardsInEveryAttempt(t *testing.T) {
	if testing.Short() {
		t.Skip("the test takes several seconds")
	}
	const ranks = 18
	c := &testCluster{fixture.Start(t, rig.Config{Servers: 1, Agents: 3, Devices: "6xH100-80GB", NoSharedDir: true})}
	j := c.newJob("wide", trainingScript{ranks: ranks})
	j.submitJobFile(fmt.Sprintf(largeGangJob, ranks))
	for attempt := 1; attempt <= 3; attempt++ {
		j.waitForStoredStep(uint64(attempt), attempt, 2)
		if attempt < 3 {
			j.crashRank(attempt)
		}
	}
	for _, agent := range c.Agents {
		log, err := os.ReadFile(agent.LogFile)
		c.Must(err)
		if strings.Contains(string(log), "failed to fetch a gang's list") {
			t.Errorf("agent %s did not get the list from another node:\n%s", agent.Name, log)
		}
	}
}
