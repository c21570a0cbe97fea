package upgrade

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/raftstore"
	"llmos/test/harness/fixture"
	"llmos/test/harness/releases"
	"llmos/test/harness/wait"
)

const (
	// minTailEntries is the minimum number of command entries after the last snapshot of an archive.
	minTailEntries = 2000
	reportFile     = "reported.json"
	// firstCollectDelay is the time after which a new leader deletes the finished jobs that have expired.
	firstCollectDelay = 10 * time.Second
	finishedJobPrefix = "finished job "
)

// releasedReport is what a released server reported just before it was killed.
type releasedReport struct {
	Index   uint64            `json:"index"`
	Hash    []byte            `json:"hash"`    // the state hash at Index
	Objects map[string]string `json:"objects"` // the result of describeObjects
}

func (r *releasedReport) write(dir string) error {
	text, err := json.MarshalIndent(r, "", " ")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, reportFile), text, 0o644)
}

func readReleasedReport(t *testing.T, dir string) (report releasedReport) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, reportFile))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &report); err != nil {
		t.Fatal(err)
	}
	return report
}

// TestDataDirsOfOldReleasesReplayLongTails opens the data directory of a server that was killed long after
// its last snapshot. The last release of each state version has such an archive.
func TestDataDirsOfOldReleasesReplayLongTails(t *testing.T) {
	all := releases.All()
	for i, r := range all {
		if i+1 < len(all) && all[i+1].StateVersion == r.StateVersion {
			continue
		}
		t.Run(r.Commit, func(t *testing.T) {
			if testing.Short() && r.Commit != releases.Latest().Commit {
				t.Skip("make test-all also tests the earlier releases")
			}
			dir := unpackArchive(t, filepath.Join("testdata", r.Commit+"-tail.tar.gz"))
			report := readReleasedReport(t, dir)
			checkTailReplaysToReportedHash(t, filepath.Join(dir, "server1", "raft"), report)
			checkServerReportsSameObjects(t, dir, r, report)
		})
	}
}

// checkTailReplaysToReportedHash applies the log entries after the last snapshot to that snapshot.
func checkTailReplaysToReportedHash(t *testing.T, raftDir string, report releasedReport) {
	machine := fsm.New()
	machine.Restore(readLastSnapshot(t, raftDir))
	store, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(raftDir, raftstore.DBFile),
		BoltOptions: &bbolt.Options{ReadOnly: true}, MsgpackUseNewTimeFormat: true})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	entries := 0
	for index := machine.State().Index() + 1; index <= report.Index; index++ {
		var stored raft.Log
		if err := store.GetLog(index, &stored); err != nil {
			t.Fatalf("cannot read log entry %d: %v", index, err)
		}
		if stored.Type != raft.LogCommand {
			continue
		}
		entry := &pb.Entry{}
		if err := proto.Unmarshal(stored.Data, entry); err != nil {
			t.Fatalf("cannot decode log entry %d: %v", index, err)
		}
		machine.Apply(index, entry)
		if err := machine.Diverged(); err != nil {
			t.Fatalf("Apply(%d) halted the state machine: %v", index, err)
		}
		entries++
	}
	t.Logf("%d entries after the last snapshot, %d reported objects", entries, len(report.Objects))
	if entries < minTailEntries {
		t.Errorf("the log has %d entries after the last snapshot, want at least %d", entries, minTailEntries)
	}
	if hash := machine.State().Hash(); !bytes.Equal(hash[:], report.Hash) {
		t.Errorf("the state hash at index %d is %x, want %x as the release reported", report.Index, hash, report.Hash)
	}
}

func readLastSnapshot(t *testing.T, raftDir string) *state.State {
	t.Helper()
	store, err := raft.NewFileSnapshotStore(raftDir, 1, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	newest, err := store.List()
	if err != nil || len(newest) == 0 {
		t.Fatalf("List() returned %d snapshots and error %v, want a snapshot", len(newest), err)
	}
	_, data, err := store.Open(newest[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	defer data.Close()
	s, err := fsm.ReadSnapshot(data)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// checkServerReportsSameObjects starts the current binary on the directory, without agents.
func checkServerReportsSameObjects(t *testing.T, dir string, r release, report releasedReport) {
	started := time.Now()
	c := startStoredServer(t, dir)
	wait.NoError(t, func() error {
		status, err := c.Status(c.Ctx)
		if err == nil && (status.StateIndex < report.Index || status.InvariantFault != "") {
			return fmt.Errorf("Status() returned index %d and invariant violation %q, want at least index %d and no violation",
				status.StateIndex, status.InvariantFault, report.Index)
		}
		return err
	})
	got := describeObjects(c, r)
	// On a slow host, the leader may have deleted expired jobs. The state hash has covered them.
	mayHaveCollected := time.Since(started) >= firstCollectDelay
	for name, want := range report.Objects {
		isCollected := mayHaveCollected && got[name] == "" && strings.HasPrefix(name, finishedJobPrefix)
		if got[name] != want && !isCollected {
			t.Errorf("the server reports %s as %q, want %q as the release did", name, got[name], want)
		}
	}
	for name, description := range got {
		if report.Objects[name] == "" {
			t.Errorf("the server reports %s as %q, but the release reported no such object", name, description)
		}
	}
}

// describeObjects returns a description of each job, artifact, queue, API key and user, by kind and name. It uses
// only requests that release r supports.
func describeObjects(c *fixture.Cluster, r release) map[string]string {
	objects := map[string]string{}
	describeJobs(c, objects)
	artifacts, err := c.API.ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{Internal: true})
	c.Must(err)
	for _, listed := range artifacts.Artifacts {
		describeArtifact(c, listed.Artifact.Name, objects)
	}
	queues, err := c.API.ListQueues(c.Ctx, &pb.ListQueuesRequest{})
	c.Must(err)
	for _, view := range queues.Queues {
		objects["queue "+view.Queue.Name] = fmt.Sprintf("weight %v, %d milli-GPUs allocated", view.Queue.Weight, view.GpuMilli)
	}
	keys, err := c.API.ListAccessKeys(c.Ctx, &pb.ListAccessKeysRequest{})
	c.Must(err)
	for _, key := range keys.Keys {
		objects["key "+key.Id] = fmt.Sprintf("name %s, queue %s", key.Name, key.Queue)
	}
	if r.StateVersion >= 6 {
		describeUsers(c, objects)
	}
	return objects
}

func describeJobs(c *fixture.Cluster, objects map[string]string) {
	request := &pb.ListJobsRequest{All: true}
	for {
		page, err := c.API.ListJobs(c.Ctx, request)
		c.Must(err)
		for _, view := range page.Jobs {
			job := view.Job
			prefix := "job "
			if state.IsJobFinished(job.State) {
				prefix = finishedJobPrefix
			}
			const format = "state %d, exit code %d, epoch %d, attempt state %d, %d retries left, saved step %d, queue %s"
			objects[prefix+job.Id] = fmt.Sprintf(format,
				job.State, job.ExitCode, job.Epoch, view.Attempt.GetState(), job.RetriesLeft, job.SavedStep, job.Spec.GetQueue())
			request.After = job.Id
		}
		if !page.More {
			return
		}
	}
}

func describeArtifact(c *fixture.Cluster, name string, objects map[string]string) {
	list, err := c.API.ListArtifacts(c.Ctx, &pb.ListArtifactsRequest{Name: name})
	c.Must(err)
	for _, view := range list.Artifacts {
		for _, tag := range view.Artifact.Tags {
			objects["tag "+view.Artifact.Name+":"+tag.Name] = fmt.Sprintf("version %d", tag.Version)
		}
		for _, v := range view.Versions {
			version := fmt.Sprintf("artifact %s@%d", v.Artifact, v.Version)
			objects[version] = fmt.Sprintf("sha256 %x, %d bytes", v.ManifestSha256, v.SizeBytes)
		}
	}
}

func describeUsers(c *fixture.Cluster, objects map[string]string) {
	users, err := pb.NewAccessServiceClient(c.API).ListPeople(c.Ctx, &pb.ListPeopleRequest{})
	c.Must(err)
	for _, view := range users.People {
		var roles []string
		for _, grant := range view.Roles {
			roles = append(roles, fmt.Sprintf("role %d in %s", grant.Role, grant.Queue))
		}
		slices.Sort(roles)
		objects["user "+view.Person.Id] = fmt.Sprintf("name %s, revoked %t, %q", view.Person.Name, view.Person.RevokedMs > 0, roles)
	}
}
