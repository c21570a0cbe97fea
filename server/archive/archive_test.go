package archive

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func openTestArchive(t testing.TB, l RetentionLimits) *Archive {
	t.Helper()
	a, err := Open(filepath.Join(t.TempDir(), "archive.db"), l, failOnDamage(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(a.Close(), verifyPath(a.path)); err != nil {
			t.Error(err)
		}
	})
	return a
}

// newFailedJob returns a failed job in the form in which the state machine archives it.
func newFailedJob(id string, order uint64, ordinal uint32, endMS int64) state.ArchivedJob {
	spec := &pb.JobSpec{Name: id[:len(id)-2], Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"train", id}}}}
	return state.ArchivedJob{Job: &pb.Job{Id: id, Spec: spec, State: pb.JobState_JOB_STATE_FAILED, SubmitIndex: order, SubmitOrdinal: ordinal, Epoch: 1,
		FinishedMs: endMS, Reason: "rank 0: exit 3"},
		Attempts: []*pb.Attempt{{JobId: id, Epoch: 1, Cause: "rank 0: exit 3"}},
		Tasks:    []*pb.Task{{Id: id + ".e1.r0", JobId: id, Epoch: 1, NodeId: "n-1"}},
		Events:   []*pb.Event{{JobId: id, Index: order, Kind: "job.failed", Message: "rank 0: exit 3"}}}
}

// newArrayJobs returns the members of an array job, followed by the array job itself.
func newArrayJobs(id string, order uint64, copies int) (all []state.ArchivedJob) {
	spec := &pb.JobSpec{Name: id[:len(id)-2]}
	for n := range copies {
		all = append(all, state.ArchivedJob{Gathered: true, Job: &pb.Job{Id: state.ChildJobID(id, int32(2*n)), Parent: id, ArrayIndex: int32(2 * n), Spec: spec,
			State: pb.JobState_JOB_STATE_CANCELLED, SubmitIndex: order, SubmitOrdinal: uint32(n + 1), FinishedMs: 5}})
	}
	parent := &pb.JobSpec{Name: spec.Name, Array: &pb.ArraySpec{Count: int32(copies)}}
	return append(all, state.ArchivedJob{Job: &pb.Job{Id: id, Spec: parent, State: pb.JobState_JOB_STATE_CANCELLED, SubmitIndex: order, FinishedMs: 6}})
}

func addJobs(t testing.TB, a *Archive, index uint64, jobs ...state.ArchivedJob) {
	t.Helper()
	if err := a.AddFinishedJobs(index, jobs); err != nil {
		t.Fatal(err)
	}
}

func findJobID(t testing.TB, a *Archive, name string) string {
	t.Helper()
	e, err := a.FindJob(name)
	if err != nil {
		t.Fatal(err)
	}
	if e == nil {
		return ""
	}
	return e.Job.Id
}

// TestArchiveFindsJobsByIDNameAndArrayIndex checks that the archive resolves the same job
// references as the live state, including array members on both sides of a block boundary.
func TestArchiveFindsJobsByIDNameAndArrayIndex(t *testing.T) {
	a := openTestArchive(t, DefaultRetention)
	one := newFailedJob("mine-1", 3, 0, 7)
	addJobs(t, a, 10, one)
	addJobs(t, a, 11, newFailedJob("mine-2", 5, 0, 8), newFailedJob("other-1", 4, 0, 8))
	addJobs(t, a, 12, newArrayJobs("sweep-1", 6, 3000)...)
	for name, want := range map[string]string{"mine-1": "mine-1", "mine": "mine-2", "other": "other-1", "nobody": "", "mine-3": "", "min": "",
		"sweep": "sweep-1", "sweep-1_0": "sweep-1_0", "sweep_5998": "sweep-1_5998", "sweep-1_2001": "", "sweep-1_2000": "sweep-1_2000",
		"sweep-1_6000": "", "mine-1_0": "", "a_0": "", "zz_1": "", "sweep-1_01": ""} {
		if got := findJobID(t, a, name); got != want {
			t.Errorf("FindJob(%q) returned job %q, want %q", name, got, want)
		}
	}
	got, err := a.FindJob("mine-1")
	if err != nil || !proto.Equal(got.Job, one.Job) || !proto.Equal(boundedRecords(got), boundedRecords(&one)) {
		t.Errorf("FindJob(mine-1) = %v, %v, want %v", got, err, one)
	}
	n := 0
	if err := a.ForEachChildJob("sweep-1", func(c *pb.Job) bool { n++; return c.ArrayIndex == int32(2*n-2) }); err != nil || n != 3000 {
		t.Errorf("ForEachChildJob() visited %d jobs in order with error %v, want 3000", n, err)
	}
	h, err := a.Header()
	if err != nil || h.Jobs != 3004 || h.Next < 4 || h.Index != 12 {
		t.Errorf("Header() = %v, %v, want 3004 jobs, at least 4 blocks and index 12", h, err)
	}
}

// TestFindJobFuncSkipsRejectedJobs checks that another team's newer job does not hide the caller's
// job with the same name.
func TestFindJobFuncSkipsRejectedJobs(t *testing.T) {
	a := openTestArchive(t, DefaultRetention)
	inQueue := func(queue string, jobs ...state.ArchivedJob) []state.ArchivedJob {
		for _, e := range jobs {
			e.Job.Spec.Queue = queue
		}
		return jobs
	}
	addJobs(t, a, 10, inQueue("red", newFailedJob("train-1", 1, 0, 7), newFailedJob("train-2", 2, 0, 7))...)
	addJobs(t, a, 11, inQueue("red", newArrayJobs("sweep-1", 3, 2)...)...)
	addJobs(t, a, 12, inQueue("red", newFailedJob("train-3-1", 4, 0, 7))...) // the name is the ID of a job in queue blue
	addJobs(t, a, 13, inQueue("blue", newFailedJob("train-3", 5, 0, 8))...)
	addJobs(t, a, 14, inQueue("blue", newArrayJobs("sweep-2", 6, 3)...)...)
	for _, c := range []struct{ queue, name, want string }{
		{"red", "train", "train-2"},
		{"blue", "train", "train-3"},
		{"green", "train", ""},
		{"blue", "train-1", ""},
		{"red", "train-3", "train-3-1"},
		{"blue", "train-3", "train-3"},
		{"red", "sweep_2", "sweep-1_2"},
		{"blue", "sweep_2", "sweep-2_2"},
		{"red", "sweep_4", ""},
		{"red", "sweep-2_2", ""},
	} {
		e, err := a.FindJobFunc(c.name, func(j *pb.Job) bool { return j.Spec.Queue == c.queue })
		got := ""
		if e != nil {
			got = e.Job.Id
		}
		if err != nil || got != c.want {
			t.Errorf("FindJobFunc(%q) in queue %s = %q, %v; want %q", c.name, c.queue, got, err, c.want)
		}
	}
}

// TestReplayedRaftEntriesDoNotDuplicateArchivedJobs adds the same Raft entries twice, as a server
// does after a restart.
func TestReplayedRaftEntriesDoNotDuplicateArchivedJobs(t *testing.T) {
	path := filepath.Join(t.TempDir(), "archive.db")
	for range 2 {
		a, err := Open(path, DefaultRetention, failOnDamage(t))
		if err != nil {
			t.Fatal(err)
		}
		for i := range uint64(5) {
			addJobs(t, a, 10+i, newFailedJob(fmt.Sprintf("mine-%d", i), i+1, 0, 7))
		}
		if h, err := a.Header(); err != nil || h.Jobs != 5 || h.Next != 5 {
			t.Errorf("Header() after a replay = %v, %v, want 5 jobs in 5 blocks", h, err)
		}
		if err := a.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// TestListJobsMatchesSortedSliceModel compares ListJobs with a sorted slice, from any starting job
// and in both directions, while old jobs expire.
func TestListJobsMatchesSortedSliceModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		a := openTestArchive(t, RetentionLimits{MaxAge: 50 * time.Millisecond, MaxBytes: 1 << 30})
		var all []*pb.Job
		newest := int64(0)
		oldest := map[string]int64{} // finish time of the last job in each job's block
		for i := range uint64(rapid.IntRange(1, 12).Draw(rt, "entries")) {
			var jobs []state.ArchivedJob
			end := int64(rapid.IntRange(1, 100).Draw(rt, "end"))
			if rapid.Bool().Draw(rt, "array") {
				jobs = newArrayJobs(fmt.Sprintf("sweep%d-1", i), 100-i, rapid.IntRange(1, 5).Draw(rt, "copies"))
			} else {
				jobs = []state.ArchivedJob{newFailedJob(fmt.Sprintf("mine%d-1", i), 100-i, 0, end)}
			}
			last := int64(0)
			for _, e := range jobs {
				last = max(last, e.Job.FinishedMs)
				all = append(all, e.Job)
			}
			for _, e := range jobs {
				oldest[e.Job.Id] = last
			}
			newest = max(newest, last)
			addJobs(t, a, i+1, jobs...)
			for drop := true; drop && len(all) > len(jobs); { // The oldest blocks expire, but the newest block is always kept.
				if drop = oldest[all[0].Id] < newest-50; drop {
					block := all[0].SubmitIndex
					all = slices.DeleteFunc(all, func(j *pb.Job) bool { return j.SubmitIndex == block })
				}
			}
		}
		p := ListOptions{Reverse: rapid.Bool().Draw(rt, "back"), OmitChildren: rapid.Bool().Draw(rt, "gathered"), Limit: rapid.IntRange(1, 20).Draw(rt, "most")}
		if rapid.Bool().Draw(rt, "from") {
			p.After = &pb.Job{SubmitIndex: uint64(rapid.IntRange(85, 101).Draw(rt, "index")), SubmitOrdinal: uint32(rapid.IntRange(0, 6).Draw(rt, "ordinal"))}
		}
		var want []string
		slices.SortFunc(all, func(x, y *pb.Job) int { return bytes.Compare(submitOrderKey(x), submitOrderKey(y)) })
		if p.Reverse {
			slices.Reverse(all)
		}
		for _, j := range all {
			side := bytes.Compare(submitOrderKey(j), submitOrderKey(p.After))
			if (p.After == nil || side > 0 != p.Reverse && side != 0) && !(p.OmitChildren && j.Parent != "") && len(want) < p.Limit {
				want = append(want, j.Id)
			}
		}
		var got []string
		jobs, err := a.ListJobs(p)
		for _, e := range jobs {
			got = append(got, e.Job.Id)
		}
		if err != nil || !slices.Equal(got, want) {
			rt.Fatalf("ListJobs(%+v) = %v, %v, want %v", p, got, err, want)
		}
	})
}

// TestSizeLimitEvictsOldestJobs checks that the archive keeps the newest jobs, and that evicted
// jobs also disappear from its indexes.
func TestSizeLimitEvictsOldestJobs(t *testing.T) {
	a := openTestArchive(t, RetentionLimits{MaxAge: time.Hour, MaxBytes: 2000})
	for i := range uint64(50) {
		addJobs(t, a, i+1, newFailedJob(fmt.Sprintf("mine%d-1", i), i+1, 0, 7))
	}
	h, err := a.Header()
	if err != nil || h.RawBytes > 2000 || h.Jobs < 2 || h.Jobs > 20 {
		t.Fatalf("Header() = %v, %v, want at most 2000 bytes and 2 to 20 jobs", h, err)
	}
	if findJobID(t, a, "mine0-1") != "" || findJobID(t, a, "mine0") != "" || findJobID(t, a, "mine49") != "mine49-1" {
		t.Error("FindJob() finds the oldest job or misses the newest job, want only the oldest jobs evicted")
	}
	if jobs, err := a.ListJobs(ListOptions{Limit: 1000}); err != nil || int64(len(jobs)) != h.Jobs {
		t.Errorf("ListJobs() returned %d jobs and error %v, want the header's count %d", len(jobs), err, h.Jobs)
	}
}

// TestArchiveExportStopsAtRaftIndexAndImportsAtomically copies the jobs up to a Raft index into
// another archive. A truncated export must fail to import and leave the destination's jobs in
// place.
func TestArchiveExportStopsAtRaftIndexAndImportsAtomically(t *testing.T) {
	from, to := openTestArchive(t, DefaultRetention), openTestArchive(t, DefaultRetention)
	addJobs(t, from, 5, newFailedJob("old-1", 0, 0, 9))
	addJobs(t, from, 10, newArrayJobs("sweep-1", 1, 2000)...)
	addJobs(t, from, 11, newFailedJob("mine-1", 2, 0, 9))
	addJobs(t, from, 12, newFailedJob("later-1", 3, 0, 9))
	addJobs(t, to, 5, newFailedJob("old-1", 0, 0, 9))
	var sent bytes.Buffer
	if err := from.Export(&sent, 11); err != nil {
		t.Fatal(err)
	}
	whole := sent.Bytes()
	if string(whole[:len(magic)]) != magic {
		t.Fatalf("Export() output starts with %q, want %q", whole[:8], magic)
	}
	rest := whole[len(magic):]
	for name, bad := range map[string][]byte{"cut off": rest[:len(rest)-3], "empty": nil} {
		if err := to.StageImport(bufio.NewReader(bytes.NewReader(bad))); err == nil {
			t.Errorf("%s: StageImport() succeeded, want an error", name)
		}
		if findJobID(t, to, "old") != "old-1" {
			t.Errorf("%s: job old-1 is missing after a failed import, want it kept", name)
		}
	}
	behind := append(slices.Clone(rest), "the state"...)
	r := bufio.NewReader(bytes.NewReader(behind))
	if err := to.StageImport(r); err != nil {
		t.Fatal(err)
	}
	if left, _ := io.ReadAll(r); string(left) != "the state" {
		t.Errorf("StageImport() left %q unread, want \"the state\"", left)
	}
	if err := to.CommitImport(); err != nil {
		t.Fatal(err)
	}
	if findJobID(t, to, "old") != "old-1" || findJobID(t, to, "mine") != "mine-1" || findJobID(t, to, "sweep_2000") != "sweep-1_2000" || findJobID(t, to, "later") != "" {
		t.Error("the archive has the wrong jobs after the import, want its own job plus the exported jobs up to index 11")
	}
	addJobs(t, to, 11, newFailedJob("mine-1", 2, 0, 9))
	addJobs(t, to, 12, newFailedJob("later-1", 3, 0, 9))
	h1, err1 := from.Header()
	h2, err2 := to.Header()
	if err1 != nil || err2 != nil || !proto.Equal(h1, h2) {
		t.Errorf("source header = %v, destination header = %v (errors %v, %v), want equal headers", h1, h2, err1, err2)
	}
}

// BenchmarkList reads a page of 1,000 array members, as a history export does.
func BenchmarkList(b *testing.B) {
	a := openTestArchive(b, DefaultRetention)
	all := newArrayJobs("sweep-1", 6, 10_000)
	addJobs(b, a, 12, all...)
	for b.Loop() {
		if jobs, err := a.ListJobs(ListOptions{After: all[5000].Job, Limit: 1000}); err != nil || len(jobs) != 1000 {
			b.Fatalf("ListJobs() returned %d jobs and error %v, want 1000 jobs", len(jobs), err)
		}
	}
}

// BenchmarkNewest lists the newest 50 of 100 array jobs with 1,000 members each, as llmos ps does.
func BenchmarkNewest(b *testing.B) {
	a := openTestArchive(b, DefaultRetention)
	for i := range uint64(100) {
		addJobs(b, a, i+1, newArrayJobs(fmt.Sprintf("sweep%d-1", i), i+1, 1000)...)
	}
	for b.Loop() {
		if jobs, err := a.ListJobs(ListOptions{Reverse: true, OmitChildren: true, Limit: 50}); err != nil || len(jobs) != 50 {
			b.Fatalf("ListJobs() returned %d jobs and error %v, want 50 jobs", len(jobs), err)
		}
	}
}

// TestArchivedBytesDoNotDependOnSpecSharingInMemory checks that the archived bytes do not depend on
// whether array members share one spec in memory. They do not share it on a server that was
// restored from a snapshot.
func TestArchivedBytesDoNotDependOnSpecSharingInMemory(t *testing.T) {
	archivedBytes := func(jobs []state.ArchivedJob) string {
		a := openTestArchive(t, DefaultRetention)
		addJobs(t, a, 12, jobs...)
		var out bytes.Buffer
		if err := a.Export(&out, 12); err != nil {
			t.Fatal(err)
		}
		return out.String()
	}
	shared, own := newArrayJobs("sweep-1", 6, 3000), newArrayJobs("sweep-1", 6, 3000)
	for i := range own {
		own[i].Job.Spec = proto.CloneOf(own[i].Job.Spec)
	}
	if archivedBytes(shared) != archivedBytes(own) {
		t.Error("the archived bytes differ between shared and cloned specs, want identical bytes")
	}
}
