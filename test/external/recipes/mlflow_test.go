package recipes

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	mlflowAgents    = 4 // more nodes than copies of the volume
	agentDiskBytes  = 4 << 30
	runsBeforeCrash = 20
)

// mlflowServer is the page's service, with the runs that it must have.
type mlflowServer struct {
	*project
	logged []string // IDs of the runs that the page's script has logged
}

// startMLflow deploys the service. Each agent has its own disk, so that a test can cut its power.
func startMLflow(t *testing.T) *mlflowServer {
	virtualEnv := findVirtualEnv(t, "LLMOS_TEST_MLFLOW", "e2e-mlflow")
	dir := t.TempDir()
	for i := range mlflowAgents {
		dataDir := filepath.Join(dir, fmt.Sprint("agent", i+1))
		if err := rig.CreateDisk(dataDir, agentDiskBytes); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = syscall.Unmount(dataDir, syscall.MNT_DETACH) })
	}
	s := &mlflowServer{project: startProject(t, virtualEnv, rig.Config{Dir: dir, Agents: mlflowAgents})}
	s.showLogOnFailure("mlflow")
	s.runBlock("mlflow-deploy")
	return s
}

func (s *mlflowServer) volume() *pb.VolumeView {
	s.T.Helper()
	list, err := pb.NewClusterServiceClient(s.API).ListVolumes(s.Ctx, &pb.ListVolumesRequest{Name: "mlflow"})
	s.Must(err)
	return list.Volumes[0]
}

func (s *mlflowServer) waitForVolume(what string, match func(*pb.VolumeView) bool) (view *pb.VolumeView) {
	s.T.Helper()
	wait.NoError(s.T, func() error {
		if view = s.volume(); !match(view) {
			return fmt.Errorf("the volume is %v, want %s", view, what)
		}
		return nil
	})
	return view
}

// host returns the agent that has, or last had, the volume.
func (s *mlflowServer) host() *rig.Process {
	name := s.volume().NodeName
	return s.Agents[slices.IndexFunc(s.Agents, func(p *rig.Process) bool { return p.Name == name })]
}

// listRuns waits until the server responds, and returns the IDs of its runs.
func (s *mlflowServer) listRuns() (ids []string) {
	s.T.Helper()
	var data []byte
	wait.NoError(s.T, func() (err error) {
		data, err = s.callService("mlflow", "/api/2.0/mlflow/runs/search", map[string]any{"experiment_ids": []string{"0"}})
		return err
	})
	var found struct{ Runs []mlflowRun }
	s.Must(json.Unmarshal(data, &found))
	for _, run := range found.Runs {
		ids = append(ids, run.Info.ID)
	}
	return ids
}

type mlflowRun struct {
	Info struct {
		ID string `json:"run_id"`
	}
}

// logRun runs the page's script, and returns the ID of the new run.
func (s *mlflowServer) logRun() string {
	s.T.Helper()
	out := s.runBlock("mlflow-log")
	match := regexp.MustCompile(`/runs/([0-9a-f]{32})`).FindStringSubmatch(out)
	if match == nil {
		s.T.Fatalf("the script printed %q, want the URL of a run", out)
	}
	s.logged = append(s.logged, match[1])
	return match[1]
}

// checkRuns checks that the server has every logged run, with its metric and its artifact.
func (s *mlflowServer) checkRuns(event string) {
	s.T.Helper()
	ids := s.listRuns()
	for _, id := range s.logged {
		if !slices.Contains(ids, id) {
			s.T.Fatalf("after %s, the server has the runs %q, want run %s", event, ids, id)
		}
		metric, err := s.callService("mlflow", "/api/2.0/mlflow/metrics/get-history?metric_key=loss&run_id="+id, nil)
		if err != nil || !strings.Contains(string(metric), "0.25") {
			s.T.Fatalf("after %s, the loss of run %s is %s (error: %v), want 0.25", event, id, metric, err)
		}
		notes, err := s.callService("mlflow", "/api/2.0/mlflow-artifacts/artifacts/0/"+id+"/artifacts/notes.txt", nil)
		if err != nil || string(notes) != "first try" {
			s.T.Fatalf("after %s, the artifact of run %s is %q (error: %v), want %q", event, id, notes, err, "first try")
		}
	}
	s.T.Logf("after %s, the server on %s has %d runs", event, s.host().Name, len(ids))
}

// pullRuns downloads a version of the volume, checks the database's integrity, and returns the IDs of its runs.
func (s *mlflowServer) pullRuns(version uint64) []string {
	s.T.Helper()
	dir := filepath.Join(s.T.TempDir(), "pulled")
	s.MustRun("volume", "pull", "mlflow", dir, "--version", fmt.Sprint(version))
	const query = `import sqlite3, sys
db = sqlite3.connect(sys.argv[1])
for statement in "pragma integrity_check", "select run_uuid from runs":
    print(*(row[0] for row in db.execute(statement)))`
	integrity, ids, _ := strings.Cut(s.shell(fmt.Sprintf("python3 -c '%s' %s/mlflow.db", query, dir)), "\n")
	if integrity != "ok" {
		s.T.Fatalf("SQLite's integrity check of version %d printed %q, want ok", version, integrity)
	}
	return strings.Fields(ids)
}

// stop stops the service, and waits until two nodes store its changes.
func (s *mlflowServer) stop() *pb.VolumeView {
	s.T.Helper()
	s.MustRun("stop", "mlflow")
	return s.waitForVolume("an idle volume with two copies", func(v *pb.VolumeView) bool {
		return v.Status == pb.VolumeStatus_VOLUME_STATUS_IDLE && len(v.Versions[0].NodeIds) >= 2
	})
}

func TestMLflowKeepsRunsThroughUpdateDrainAndMove(t *testing.T) {
	s := startMLflow(t)
	s.logRun()

	first := s.host()
	s.shell("llmos serve mlflow.yaml --env REVISION=2")
	if v := s.volume(); v.Volume.Version == 0 || v.NodeName != first.Name {
		t.Errorf("after an update, the volume is %v, want a stored version and the node %s", v, first.Name)
	}
	s.checkRuns("an update")
	s.logRun()

	s.MustRun("drain", first.Name, "--now", "--yes")
	s.waitForVolume("a task on another node", func(v *pb.VolumeView) bool { return v.NodeName != first.Name })
	s.checkRuns("a drain")
	s.logRun()

	// Start the service on a node that has no copy, so that the node must download the files.
	holders := s.stop().Versions[0].NodeIds
	nodes, err := pb.NewClusterServiceClient(s.API).ListNodes(s.Ctx, &pb.ListNodesRequest{})
	s.Must(err)
	i := slices.IndexFunc(nodes.Nodes, func(n *pb.NodeView) bool {
		return n.Node.Name != first.Name && !slices.Contains(holders, n.Node.Id)
	})
	if i < 0 {
		t.Fatalf("the nodes %q store the volume, want a node without a copy", holders)
	}
	target := nodes.Nodes[i].Node.Name
	s.shell("llmos serve mlflow.yaml --where node=" + target)
	if got := s.host().Name; got != target {
		t.Fatalf("the service runs on %s, want %s", got, target)
	}
	s.checkRuns("a start on another node")
}

// createRun creates and finishes a run through the REST API. In its default mode, SQLite can roll back
// its last transaction after a power cut, so only the second request proves that the run is durable.
func (s *mlflowServer) createRun() (id string, err error) {
	data, err := s.callService("mlflow", "/api/2.0/mlflow/runs/create", map[string]string{"experiment_id": "0"})
	if err != nil {
		return "", err
	}
	var created struct{ Run mlflowRun }
	if err := json.Unmarshal(data, &created); err != nil {
		return "", err
	}
	id = created.Run.Info.ID
	_, err = s.callService("mlflow", "/api/2.0/mlflow/runs/update", map[string]string{"run_id": id, "status": "FINISHED"})
	return id, err
}

func TestMLflowDatabaseSurvivesPowerCutDuringWrites(t *testing.T) {
	s := startMLflow(t)
	host := s.host()
	var acknowledged []string
	busy := make(chan struct{})
	failed := make(chan error, 1)
	go func() {
		for {
			id, err := s.createRun()
			if err != nil {
				failed <- err
				return
			}
			if acknowledged = append(acknowledged, id); len(acknowledged) == runsBeforeCrash {
				close(busy)
			}
		}
	}()
	select {
	case <-busy:
	case err := <-failed:
		t.Fatalf("creating a run before the power cut: %v", err)
	}
	host.KillHost()
	s.Must(rig.DiscardUnsyncedWrites(host.DataDir))
	t.Logf("the power cut ended the requests: %v", <-failed)
	s.Must(host.StartAfterReboot())

	served := s.listRuns()
	s.logRun()
	s.checkRuns("a power cut")
	stored := s.pullRuns(s.stop().Volume.Version)
	for _, id := range acknowledged {
		if !slices.Contains(served, id) || !slices.Contains(stored, id) {
			t.Errorf("the server has the runs %q and the stored database has %q, want run %s in both", served, stored, id)
		}
	}
}

func TestMLflowWaitsForLostNodeUntilRecovery(t *testing.T) {
	s := startMLflow(t)
	s.logRun()
	stored := s.stop().Volume.Version
	// A short lost_after only shortens the test.
	file, err := os.ReadFile(filepath.Join(s.dir, "mlflow.yaml"))
	s.Must(err)
	s.Must(os.WriteFile(filepath.Join(s.dir, "mlflow.yaml"), append(file, "lost_after: 10s\n"...), 0o644))
	s.shell("llmos serve mlflow.yaml")
	unstored := s.logRun()
	s.logged = s.logged[:1]

	host := s.host()
	host.KillHost()
	reason := fmt.Sprintf("volume mlflow has its newest files on node %s, which is unreachable", host.Name)
	why := s.WaitForOutput(reason, "why", "mlflow")
	if !strings.Contains(why, "llmos volume recover mlflow") {
		t.Errorf("llmos why printed %q, want the command that recovers the volume", why)
	}
	t.Log(why)

	// Without confirmation, the command only describes the version.
	plan := s.WaitForOutput("add --yes", "volume", "recover", "mlflow")
	if want := regexp.MustCompile(fmt.Sprintf(`version %d, which was stored \w+ ago`, stored)); !want.MatchString(plan) {
		t.Errorf("llmos volume recover printed %q, want a match of %s", plan, want)
	}
	t.Log(plan)
	if v := s.volume(); v.NodeName != host.Name {
		t.Fatalf("before the recovery, the volume is %v, want it to stay on %s", v, host.Name)
	}
	s.MustRun("volume", "recover", "mlflow", "--yes")
	s.checkRuns("a recovery")
	s.logRun()

	s.Must(host.StartAfterReboot())
	isSetAside := func(v *pb.ArtifactVersion) bool { return v.Version > stored }
	view := s.waitForVolume("a version with the returned node's files", func(v *pb.VolumeView) bool {
		return slices.ContainsFunc(v.Versions, isSetAside)
	})
	t.Log(s.MustRun("volume", "ls", "mlflow"))
	if ids := s.pullRuns(view.Versions[0].Version); !slices.Contains(ids, unstored) {
		t.Errorf("the returned node's database has the runs %q, want run %s", ids, unstored)
	}
	s.checkRuns("the node's return")
	if ids := s.listRuns(); slices.Contains(ids, unstored) {
		t.Errorf("the server has the runs %q, want none from the files that were set aside", ids)
	}
}
