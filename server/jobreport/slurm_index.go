package jobreport

import (
	"encoding/binary"
	"iter"
	"strconv"
	"strings"
	"sync"

	"llmos/fsm/btree"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// An attribute is a property by which a SlurmIndex finds jobs. A job can have several values for one
// attribute.
type attribute byte

const (
	byUser attribute = iota
	byName
	byPartition
	byAccount
	byQOS
	byPhase // phasePending, phaseActive or phaseFinished
	byNode  // the IDs of the nodes of the latest attempt
	// byQueue is the queue of a pending job that is not held and has no open dependency.
	byQueue
	attributeCount
)

// Values of byPhase. A job's Slurm state also depends on its attempt, which the index does not track.
const (
	phasePending  = "pending"
	phaseActive   = "active"
	phaseFinished = "finished"
)

// Prefixes that separate the two kinds of values of byUser.
const (
	ownerPrefix = "owner:"
	unixPrefix  = "unix:"
)

// values returns the values of a for a job. Only byNode reads more of the view than the job.
func (a attribute) values(v *pb.JobView) (values []string) {
	job := v.Job
	spec := job.Spec
	switch a {
	case byUser:
		values = append(values, ownerPrefix+job.User)
		if spec.Slurm != nil {
			values = append(values, unixPrefix+spec.Slurm.User, unixPrefix+strconv.Itoa(int(spec.Slurm.Uid)))
		}
	case byName:
		values = append(values, slurm.JobName(spec))
	case byPartition:
		values = strings.Split(slurm.Partition(spec.Slurm.GetOptions(), state.JobQueue(spec)), ",")
	case byAccount:
		if account := spec.Slurm.GetOptions()["account"]; account != "" {
			values = append(values, account)
		}
	case byQOS:
		values = append(values, slurm.JobQOS(spec))
	case byPhase:
		values = append(values, jobPhase(job))
	case byNode:
		if jobPhase(job) == phasePending {
			break
		}
		for _, task := range v.Tasks {
			values = append(values, task.NodeId)
		}
	case byQueue:
		if isQueued(job) {
			values = append(values, state.JobQueue(spec))
		}
	}
	return values
}

func jobPhase(job *pb.Job) string {
	switch {
	case job.State == pb.JobState_JOB_STATE_PENDING:
		return phasePending
	case state.IsJobFinished(job.State):
		return phaseFinished
	}
	return phaseActive
}

func isQueued(job *pb.Job) bool {
	return job.State == pb.JobState_JOB_STATE_PENDING && !job.Held && len(job.BlockedBy) == 0
}

// hasSameAttributes reports whether two versions of a job have the same values for all attributes. It
// can return false for versions that do.
func hasSameAttributes(a, b *pb.Job) bool {
	return a.Spec == b.Spec && a.User == b.User && a.State == b.State && a.Epoch == b.Epoch && isQueued(a) == isQueued(b)
}

// A SlurmIndex finds unfinished jobs by the attributes that Slurm's commands filter by. Each query
// updates the index with the jobs that have changed since the previous query, so the index costs
// nothing in a cluster that does not use those commands. The zero value is an empty index.
type SlurmIndex struct {
	mu   sync.Mutex
	st   *state.State        // state that jobs describes
	jobs *btree.Tree[string] // attribute, value, submission order -> job ID
}

// update returns the immutable index for st. The state may be older than the previous one.
func (x *SlurmIndex) update(st *state.State) *btree.Tree[string] {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.st == nil {
		x.st = state.New()
		x.jobs = btree.New[string]()
	}
	txn := btree.NewTxn(x.jobs)
	for change := range st.DiffUnfinishedJobs(x.st) {
		if change.InOld && change.InNew && hasSameAttributes(change.Old, change.New) {
			continue
		}
		for _, key := range indexKeys(x.st, change.Old) {
			txn.Delete(key)
		}
		for _, key := range indexKeys(st, change.New) {
			txn.Insert(key, change.New.Id)
		}
	}
	x.st = st
	x.jobs = txn.Commit()
	return x.jobs
}

// indexKeys returns the keys of a job of st. A nil job and a parent job have none.
func indexKeys(st *state.State, job *pb.Job) (keys [][]byte) {
	if job == nil || state.IsParentJob(job) {
		return nil
	}
	v := BuildJobView(st, job)
	for a := range attributeCount {
		for _, value := range a.values(v) {
			keys = append(keys, appendSubmitOrder(indexPrefix(a, value), job))
		}
	}
	return keys
}

func indexPrefix(a attribute, value string) []byte {
	prefix := binary.AppendUvarint([]byte{byte(a)}, uint64(len(value)))
	return append(prefix, value...)
}

func appendSubmitOrder(key []byte, job *pb.Job) []byte {
	key = binary.BigEndian.AppendUint64(key, job.GetSubmitIndex())
	return binary.BigEndian.AppendUint32(key, job.GetSubmitOrdinal())
}

// indexedIDs iterates in submission order over the IDs of the jobs that have a value, starting at the
// position of from. A nil from starts at the first job.
func indexedIDs(index *btree.Tree[string], a attribute, value string, from *pb.Job) iter.Seq[string] {
	prefix := string(indexPrefix(a, value))
	return func(yield func(string) bool) {
		for key, id := range index.Root().AscendFrom(appendSubmitOrder([]byte(prefix), from)) {
			if !strings.HasPrefix(key, prefix) || !yield(id) {
				return
			}
		}
	}
}
