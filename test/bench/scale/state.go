package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/server/raftstore"
)

// singleSubmits is the number of jobs that measureLeader submits one at a time.
const singleSubmits = 1000

// stateResult holds the cost of a queue to one server in isolation, without a network, a log on
// disk or other processes.
type stateResult struct {
	Jobs       int     `json:"jobs"`
	ApplyUs    float64 `json:"apply_us"`         // per job, in batches of 512
	StateBytes float64 `json:"state_bytes"`      // memory per job
	LeadBytes  float64 `json:"leader_bytes"`     // additional memory per job on the leader
	WriteS     float64 `json:"snapshot_write_s"` // with concurrent submissions
	FileMiB    float64 `json:"snapshot_mib"`
	PauseMs    float64 `json:"longest_apply_ms"` // while the snapshot is written
	ReadS      float64 `json:"restore_s"`
	LeadS      float64 `json:"begins_to_lead_s"` // controller startup, including the first scheduling pass
	PassS      float64 `json:"pass_s"`           // a later scheduling pass
	NewJobUs   float64 `json:"leader_comes_us"`  // per new job, including the controller's processing
}

// stateMachine is an FSM to which the benchmark applies log entries directly.
type stateMachine struct {
	*fsm.FSM
	index uint64
}

// apply applies commands as one log entry. The entry is encoded and decoded first, as an entry from
// Raft would be.
func (m *stateMachine) apply(commands ...*pb.Command) error {
	data, err := proto.Marshal(&pb.Entry{TimeMs: time.Now().UnixMilli(), Proposer: "s-1", Commands: commands})
	if err != nil {
		return err
	}
	entry := &pb.Entry{}
	if err := proto.Unmarshal(data, entry); err != nil {
		return err
	}
	m.index++
	for _, r := range m.Apply(m.index, entry) {
		if r.Fault != nil {
			return fmt.Errorf("a command was refused: %s", r.Fault.Message)
		}
	}
	return nil
}

func (m *stateMachine) submit(n int) error {
	commands := make([]*pb.Command, n)
	for i := range commands {
		commands[i] = &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{User: "u-bob", Spec: pendingJobSpec(),
			RequestId: fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())}}}
	}
	return m.apply(commands...)
}

// liveHeapBytes runs the garbage collector and returns the heap bytes in use.
func liveHeapBytes() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// measureState prints the stateResult for a queue with the given number of jobs.
func measureState(jobs int, profiles string) error {
	if profiles != "" {
		file, err := os.Create(filepath.Join(profiles, "state.pprof"))
		if err != nil {
			return err
		}
		defer file.Close()
		if err := pprof.StartCPUProfile(file); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	f := stateResult{Jobs: jobs}
	m := &stateMachine{FSM: fsm.New()}
	meta := &pb.ClusterMeta{ClusterId: "c-000000000001", Name: "scale", StateVersion: fsm.StateVersion}
	if err := m.apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: meta}}}); err != nil {
		return err
	}
	before, began := liveHeapBytes(), time.Now()
	for left := jobs; left > 0; left -= 512 {
		if err := m.submit(min(left, 512)); err != nil {
			return err
		}
	}
	f.ApplyUs = float64(time.Since(began).Microseconds()) / float64(jobs)
	f.StateBytes = (liveHeapBytes() - before) / float64(jobs)
	if err := m.measureSnapshot(&f); err != nil {
		return err
	}
	if err := m.measureLeader(&f); err != nil {
		return err
	}
	line, err := json.Marshal(f)
	fmt.Println(string(line))
	return err
}

// measureSnapshot times writing a snapshot while jobs are submitted, and then times reading the
// snapshot back.
func (m *stateMachine) measureSnapshot(f *stateResult) error {
	dir, err := os.MkdirTemp("", "bench-scale")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	file, err := os.Create(filepath.Join(dir, "state"))
	if err != nil {
		return err
	}
	defer file.Close()
	began, written, state := time.Now(), make(chan error, 1), m.State()
	go func() { written <- fsm.WriteSnapshot(file, state) }()
	for done := false; !done; {
		one := time.Now()
		if err := m.submit(1); err != nil {
			return err
		}
		f.PauseMs = max(f.PauseMs, float64(time.Since(one).Microseconds())/1000)
		select {
		case err := <-written:
			if err != nil {
				return err
			}
			done = true
		case <-time.After(time.Millisecond): // submit about 1,000 jobs per second
		}
	}
	f.WriteS = time.Since(began).Seconds()
	size, err := file.Seek(0, 1)
	if err != nil {
		return err
	}
	f.FileMiB = float64(size) / (1 << 20)
	if _, err := file.Seek(0, 0); err != nil {
		return err
	}
	began = time.Now()
	_, err = new(raftstore.SnapshotCache).ReadState(file)
	f.ReadS = time.Since(began).Seconds()
	return err
}

// measureLeader times a controller that processes the queue. The cluster has one node, on which no
// job fits.
func (m *stateMachine) measureLeader(f *stateResult) error {
	before, began := liveHeapBytes(), time.Now()
	c := controller.New(controller.Config{LeaderID: "s-1"}, m.State(), 0)
	node := &pb.Node{Id: "n-000000000001", Name: "n", CpuMilli: 8000, MemoryBytes: 1 << 34, PortMin: 20000, PortMax: 30000}
	c.Step(controller.SessionOpened{NodeID: node.Id, Session: 1,
		Hello: &pb.Hello{Node: node, Protocol: compat.ProtocolVersion, ClusterId: "c-000000000001"}}, 0)
	now := time.Duration(0)
	round := func() {
		for _, effect := range c.Ready() {
			if p, ok := effect.(controller.ProposeCommands); ok {
				m.index++
				results := m.Apply(m.index, &pb.Entry{TimeMs: time.Now().UnixMilli(), Proposer: "s-1", Commands: p.Commands})
				c.Step(controller.StateChanged{State: m.State()}, now)
				c.Step(controller.ProposalDone{ID: p.ID, Results: results}, now)
			}
		}
	}
	round()
	round() // the node is registered after this round
	f.LeadS = time.Since(began).Seconds()
	f.LeadBytes = (liveHeapBytes() - before) / float64(f.Jobs)
	now = 6 * time.Second // late enough that pending jobs trigger another pass
	c.Tick(now)
	began = time.Now()
	c.Ready()
	f.PassS = time.Since(began).Seconds()
	began = time.Now()
	for range singleSubmits {
		if err := m.submit(1); err != nil {
			return err
		}
		c.Step(controller.StateChanged{State: m.State()}, now)
		c.Ready()
	}
	f.NewJobUs = float64(time.Since(began).Microseconds()) / singleSubmits
	runtime.KeepAlive(c)
	return nil
}
