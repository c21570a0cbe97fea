package checkpoints

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

const (
	groupNodes  = 4  // nodes on which a job may run, and ranks of the job that saves first
	sourceSteps = 12 // saves of that job
	loadPause   = 0  // pauseAtStep(loadPause) pauses testdata/reload_dcp.py inside its first load

	differencesRecord = "differences in step " // the value lists the tensors that were loaded incorrectly

	storeReserveBytes = 256 << 20 // the space that a node's store leaves free
	smallDiskBytes    = storeReserveBytes + 188<<20

	smallDiskFields = "checkpoint: {path: out, keep: 20}\nretries: 1\nlost_after: 10m\nwhere: group = "
)

func TestDistributedCheckpointResumesOnNodesWithoutRoomForAllSaves(t *testing.T) {
	skipOutsideSuite(t)
	for _, tc := range []struct {
		name  string
		ranks int
		group string // the source job runs in the group "old"
		fault func(*trainingJob)
		// The copies of a new save for which the test waits. Two ranks are each other's peers, and
		// neither has room for both parts. llmos selects another peer only after a minute.
		copies int
	}{
		{"same ranks on the same nodes with an agent restart", 4, "old", restartAgentDuringLoad, 2},
		{"same ranks on new nodes with a dead holder", 4, "new", killHolderDuringLoad, 2},
		{"half the ranks on the same nodes with an agent restart", 2, "old", restartAgentDuringLoad, 1},
		{"half the ranks on new nodes with a dead holder", 2, "new", killHolderDuringLoad, 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := startSmallDiskCluster(t, tc.group == "new")
			source := c.runSourceJob()
			shards := source.savedShards()
			c.checkNoNodeHasRoomFor(shards)

			const nextStep = sourceSteps + 1
			j := c.newReloadJob("resumed", tc.ranks, nextStep)
			j.pauseAtStep(loadPause)
			j.pauseAtStep(nextStep)
			j.submitJob(smallDiskFields+tc.group, "--resume", source.name)
			j.waitForRecords(1, stepRecord, loadPause)
			j.checkRanksHaveMounts()
			tc.fault(j)
			j.checkLoadedSaves(1, sourceSteps)
			c.checkNoNodeStoresAll(shards)

			j.waitForStoredStep(1, nextStep, tc.copies)
			j.setLastStep(nextStep + 1)
			j.pauseAtStep(nextStep + 1)
			j.crashRank(0)
			j.checkLoadedSaves(2, nextStep)
			j.checkRanksHaveMounts()
			j.waitForStoredStep(2, nextStep+1, tc.copies)
			c.checkNoNodeStoresAll(shards)

			j.resumeFromStep(nextStep + 1)
			j.waitForSuccess()
			j.checkAttemptStartSteps(sourceSteps, nextStep)
		})
	}
}

// restartAgentDuringLoad lets the load continue while the agent of rank 0 is not running.
func restartAgentDuringLoad(j *trainingJob) {
	agent := j.agentOfRank(0)
	agent.Kill()
	j.resumeFromStep(loadPause)
	j.Must(agent.Start())
}

// killHolderDuringLoad kills a node of the source job, and then lets the load continue.
func killHolderDuringLoad(j *trainingJob) {
	j.Agents[0].KillHost()
	j.resumeFromStep(loadPause)
}

// startSmallDiskCluster starts four nodes in the group "old", and optionally four in the group "new".
func startSmallDiskCluster(t *testing.T, withNewNodes bool) *testCluster {
	agents := groupNodes
	if withNewNodes {
		agents *= 2
	}
	groups := []string{"old", "new"}
	return startMountingCluster(t, agents, smallDiskBytes, func(i int) []string {
		return []string{"--label", "group=" + groups[i/groupNodes], "--cache-dir", "none"}
	})
}

func (c *testCluster) newReloadJob(name string, ranks, lastStep int) *trainingJob {
	j := c.newJob(name, trainingScript{script: "reload_dcp.py", ranks: ranks})
	j.setLastStep(lastStep)
	return j
}

// setLastStep sets the last step that the script saves after its next load.
func (j *trainingJob) setLastStep(step int) {
	j.Must(os.WriteFile(filepath.Join(j.controlDir, "last-step"), []byte(strconv.Itoa(step)), 0o644))
}

// runSourceJob runs the job whose saves the other jobs load. The job pauses after every few saves,
// because the servers keep only a few incomplete steps while one rank's agent is behind.
func (c *testCluster) runSourceJob() *trainingJob {
	c.T.Helper()
	j := c.newReloadJob("source", groupNodes, sourceSteps)
	pauses := []int{3, 6, 9, sourceSteps}
	for _, step := range pauses {
		j.pauseAtStep(step)
	}
	j.submitJob(smallDiskFields + "old")
	for _, step := range pauses {
		j.waitForStoredStep(1, step, 2)
		j.resumeFromStep(step)
	}
	j.waitForSuccess()
	return j
}

// waitForRecords waits until all ranks of an attempt have reported a value.
func (j *trainingJob) waitForRecords(attempt uint64, name string, value int) {
	j.T.Helper()
	j.waitForJobView(func(*pb.JobView) error {
		records := j.readRecords()
		for rank := range j.ranks {
			want := reportRecord{Attempt: attempt, Rank: rank, Name: name, Value: strconv.Itoa(value)}
			if !slices.Contains(records, want) {
				return fmt.Errorf("the script reported the starts %+v, want the record %+v", j.startRecords(), want)
			}
		}
		return nil
	})
}

// checkLoadedSaves checks that every rank of an attempt loads the saved values of all steps up to
// newest.
func (j *trainingJob) checkLoadedSaves(attempt uint64, newest int) {
	j.T.Helper()
	j.waitForRecords(attempt, startRecord, newest)
	records := j.resultRecords()
	for rank := range j.ranks {
		var got, want []reportRecord
		for _, r := range records {
			if r.Attempt == attempt && r.Rank == rank && strings.HasPrefix(r.Name, differencesRecord) {
				got = append(got, r)
			}
		}
		for step := newest; step > 0; step-- {
			want = append(want, reportRecord{Attempt: attempt, Rank: rank, Name: fmt.Sprint(differencesRecord, step), Value: "[]"})
		}
		if !slices.Equal(got, want) {
			j.T.Fatalf("rank %d of attempt %d reported %+v, want %+v", rank, attempt, got, want)
		}
	}
}

// savedShards returns the CRC-32 of each shard that the job has saved.
func (j *trainingJob) savedShards() (sums []string) {
	j.T.Helper()
	for step := 1; step <= sourceSteps; step++ {
		for rank := range j.ranks {
			sums = append(sums, j.lastResult(rank, fmt.Sprint("shard of step ", step)))
		}
	}
	return sums
}

// checkNoNodeHasRoomFor checks that the nodes together store all shards, and that the shards would
// not fit in the store of an empty node.
func (c *testCluster) checkNoNodeHasRoomFor(shards []string) {
	c.T.Helper()
	sizes := map[string]int64{}
	for _, agent := range c.Agents {
		maps.Copy(sizes, c.storedFiles(agent))
	}
	var total int64
	for _, sum := range shards {
		if sizes[sum] == 0 {
			c.T.Fatalf("storedFiles() returned the shard %s for no agent, want at least one agent", sum)
		}
		total += sizes[sum]
	}
	for _, agent := range c.Agents {
		var disk syscall.Statfs_t
		c.Must(syscall.Statfs(agent.DataDir, &disk))
		if room := int64(disk.Blocks)*int64(disk.Bsize) - storeReserveBytes; room >= total {
			c.T.Fatalf("Statfs(%s) returned room for %d bytes, want less than the %d bytes of the retained saves", agent.DataDir, room, total)
		}
	}
}

// checkNoNodeStoresAll checks that each node lacks some of the shards.
func (c *testCluster) checkNoNodeStoresAll(shards []string) {
	c.T.Helper()
	for _, agent := range c.Agents {
		sizes := c.storedFiles(agent)
		count := 0
		for _, sum := range shards {
			if sizes[sum] > 0 {
				count++
			}
		}
		if count == len(shards) {
			c.T.Errorf("storedFiles(%s) returned all %d shards, want fewer", agent.Name, count)
		}
	}
}

// storedFiles returns the size of each large file in an agent's data directory, by CRC-32. It skips
// the mounts, which list files that the node does not store.
func (c *testCluster) storedFiles(agent *rig.Process) map[string]int64 {
	c.T.Helper()
	const minBytes = 1 << 20
	mounts := mountsBelow(c.T, agent.DataDir)
	sizes := map[string]int64{}
	seen := map[uint64]bool{} // by inode, because the parts share their files through hard links
	visit := func(path string, entry fs.DirEntry) error {
		if slices.Contains(mounts, path) {
			return fs.SkipDir
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		inode := info.Sys().(*syscall.Stat_t).Ino
		if !info.Mode().IsRegular() || info.Size() < minBytes || seen[inode] {
			return nil
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		seen[inode] = true
		sizes[fmt.Sprint(crc32.ChecksumIEEE(data))] = info.Size()
		return nil
	}
	c.Must(filepath.WalkDir(agent.DataDir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil {
			err = visit(path, entry)
		}
		if errors.Is(err, fs.ErrNotExist) { // the agent is deleting files
			return nil
		}
		return err
	}))
	return sizes
}
