package simulate_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/simulate"
)

func readTestTrace(t *testing.T, name string) *simulate.Trace {
	t.Helper()
	f, err := os.Open(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	got, err := simulate.ReadTrace(name, f)
	if err != nil {
		t.Fatal(err)
	}
	return got
}

// formatTrace formats a trace with one job per line, so that differences are easy to read.
func formatTrace(t *simulate.Trace) string {
	out := fmt.Sprintln(t.Format)
	for _, j := range t.Jobs {
		out += fmt.Sprintf("%s user=%s queue=%s submit=%d run=%d tasks=%d gpus=%d/%d cpu=%d memory=%d %v\n",
			j.Name, j.User, j.Queue, j.Submit,
			j.Duration, j.Tasks, j.GPUs, j.GPUMilli, j.CPUMilli, j.MemoryBytes, j.Models)
	}
	return out
}

func TestReadTraceParsesEveryFormat(t *testing.T) {
	for name, want := range map[string]string{
		"philly.csv": `Philly
philly-2 user=bbbb queue=bbbb submit=0 run=3600000 tasks=2 gpus=8/1000 cpu=0 memory=0 []
philly-1 user=aaaa queue=aaaa submit=30000 run=66000 tasks=1 gpus=1/1000 cpu=0 memory=0 []
philly-3 user=aaaa queue=aaaa submit=60000 run=120500 tasks=3 gpus=4/1000 cpu=0 memory=0 []
philly-4 user=cccc queue=cccc submit=120000 run=1 tasks=1 gpus=4/1000 cpu=0 memory=0 []
`,
		"openb.csv": `openb
pod-0 user= queue= submit=0 run=990000 tasks=1 gpus=1/500 cpu=4000 memory=8589934592 []
pod-1 user= queue= submit=60000 run=300000 tasks=1 gpus=2/1000 cpu=8000 memory=17179869184 [T4 V100M16]
pod-2 user= queue= submit=120000 run=1 tasks=1 gpus=0/0 cpu=2000 memory=4294967296 []
`,
		"pollux.csv": `Pollux
cifar10-0 user=cifar10 queue= submit=107000 run=812500 tasks=6 gpus=1/1000 cpu=0 memory=0 []
ncf-1 user=ncf queue= submit=135000 run=60000 tasks=1 gpus=1/1000 cpu=0 memory=0 []
`,
		"history.csv": `llmos history
train-1 user=ann queue=vision submit=0 run=90000 tasks=4 gpus=8/1000 cpu=16000 memory=34359738368 [H100-80GB]
share-1 user=bob queue=default submit=30000 run=10000 tasks=1 gpus=1/250 cpu=1000 memory=1073741824 []
`,
	} {
		if got := formatTrace(readTestTrace(t, name)); got != want {
			t.Errorf("ReadTrace(%s) =\n%s\nwant\n%s", name, got, want)
		}
	}
}

func TestJSONAndCSVExportsOfJobHistoryReadBackIdentically(t *testing.T) {
	records := []simulate.HistoryRecord{
		{ID: "train-1", User: "ann", Queue: "vision", Submit: 1.7e9, Start: 1.7e9 + 5.25, End: 1.7e9 + 105.25, Run: 90, Tasks: 4, GPUs: 8,
			CPUMilli: 16000, MemoryBytes: 32 << 30, Model: "A|B", State: "succeeded", Attempts: 2},
		{ID: "never-1", User: "b,ob \"x\"", Submit: 1.7e9, End: 1.7e9 + 1, Tasks: 1, State: "cancelled"},
		{ID: "share-1", User: "b,ob \"x\"", Submit: 1.7e9 + 7, Start: 1.7e9 + 8, End: 1.7e9 + 9.5, Tasks: 1, GPUs: 1, Share: 250, State: "failed"},
	}
	var lines, table bytes.Buffer
	if err := errors.Join(simulate.NewHistoryWriter(&lines, false).Write(records), simulate.NewHistoryWriter(&table, true).Write(records)); err != nil {
		t.Fatal(err)
	}
	a, errA := simulate.ReadTrace("lines", &lines)
	b, errB := simulate.ReadTrace("table", &table)
	if errA != nil || errB != nil {
		t.Fatalf("ReadTrace() returned %v for JSON and %v for CSV, want no errors", errA, errB)
	}
	if x, y := formatTrace(a), formatTrace(b); x != y || len(a.Jobs) != 2 {
		t.Errorf("ReadTrace() of the JSON export =\n%sand of the CSV export =\n%swant the same 2 jobs", x, y)
	}
}

// TestTraceReaderAcceptsCSVResavedByOtherTools covers integers with a decimal point, reformatted
// column names, and semicolons or tabs as separators.
func TestTraceReaderAcceptsCSVResavedByOtherTools(t *testing.T) {
	want := "llmos history\na-1 user= queue= submit=0 run=2500 tasks=2 gpus=1/1000 cpu=500 memory=1024 []\n"
	for _, text := range []string{
		`{"id":"a-1","user":null,"submit":5.0,"start":6.5,"end":9.0,"tasks":2.0,"gpus":1.0,"cpu_milli":500.0,"memory_bytes":1.024e3}`,
		"\n\nID;User;Queue;Submit;Start;End;Tasks;GPUs;CPU Milli;Memory Bytes\na-1;;;5;6,5;9,0;2;1;500;1024\n",
		"exported today\nid\tuser\tqueue\tsubmit\tstart\tend\ttasks\tgpus\tcpu-milli\tmemory-bytes\t\na-1\t\t\t5\t6.5\t9\t2\t1\t500\t1 024\t\n\t\t\t\t\t\t\t\t\t\t\n",
	} {
		got, err := simulate.ReadTrace("f", strings.NewReader(text))
		if err != nil || formatTrace(got) != want {
			t.Errorf("ReadTrace() of\n%s\nreturned other jobs or the error %v, want\n%s", text, err, want)
		}
	}
}

func TestReadTraceErrorsNameLineColumnAndFix(t *testing.T) {
	for _, c := range []struct {
		text, field string
		line        int32
		wantError   string
	}{
		{"", "", 1, "empty"},
		{"a,b\n1,2\n", "", 1, "do not match any known trace format"},
		{"timestamp,num_gpus,cluster\n", "duration", 1, "missing"},
		{"timestamp,duration,num_gpus,cluster\n2020-01-01 00:00:00,5,1,a\n2020-01-01 00:00:00,-5,1,a\n", "duration", 3, "negative"},
		{"timestamp,duration,num_gpus,cluster\n2020-01-01 00:00:00,five,1,a\n", "duration", 2, "invalid number of seconds"},
		{"timestamp,duration,num_gpus,cluster\n2020-01-01 00:00:00,NaN,1,a\n", "duration", 2, "invalid number of seconds"},
		{"timestamp,duration,num_gpus,cluster\nyesterday,5,1,a\n", "timestamp", 2, "invalid timestamp"},
		{"timestamp,duration,num_gpus,cluster\n2020-01-01 00:00:00,5,1.5,a\n", "num_gpus", 2, "not an integer"},
		{"timestamp,duration,num_gpus,cluster\n2020-01-01 00:00:00,5,1\n", "", 2, "3 fields"},
		{"timestamp,duration,num_gpus,cluster\n2020-01-01 00:00:00,5,\"1,a\n", "", 2, "CSV"},
		{"timestamp,timestamp,num_gpus,cluster\n", "timestamp", 1, "duplicate column"},
		{"name,cpu_milli,memory_mib,num_gpu,gpu_milli\n", "creation_time", 1, "missing"},
		{"name,cpu_milli,memory_mib,num_gpu,gpu_milli,creation_time,deletion_time\np,1,1,1,1000,9,3\n", "deletion_time", 2, "before it is created"},
		{"name,cpu_milli,memory_mib,num_gpu,gpu_milli,creation_time,deletion_time\np,1,1,2,500,3,9\n", "gpu_milli", 2, "2 GPUs"},
		{"name,cpu_milli,memory_mib,num_gpu,gpu_milli,creation_time,deletion_time\np,1,1,1,0,3,9\n", "gpu_milli", 2, "gpu_milli is 0"},
		{"name,time,application,num_replicas,batch_size\nx,1,ncf,1,1\n", "duration", 1, "do not include run times"},
		{"id,user,queue,submit,start,end,tasks,gpus\nj-1,a,q,10,5,20,1,1\n", "start", 2, "before it is submitted"},
		{"id,user,queue,submit,start,end,tasks,gpus\nj-1,a,q,10,15,12,1,1\n", "end", 2, "before it starts"},
		{"id,user,queue,submit,start,end,tasks,gpus\nj-1,a,q,-1,15,12,1,1\n", "submit", 2, "invalid time"},
		{"id,user,queue,submit,start,end,tasks,gpus\nj-1,a,q,1,2,3,0,1\n", "tasks", 2, "out of range"},
		{`{"id":"j-1","submit":1,"start":2,"end":3,"tasks":1}` + "\n" + `{"id":"j-2","submit":"x"}`, "submit", 2, "JSON"},
		{`{"id":"j-1"`, "", 1, "JSON"},
		{`{"id":"j-1","user":null,"submit":1,"start":null,"end":3,"tasks":1}`, "start", 1, "start must be a number, not null"},
		{`{"id":"j-1","start":2,"end":3,"tasks":1}`, "submit", 1, "has no submit time"},
		{`{"id":"j-1","submit":1,"start":2,"end":3,"tasks":1.5}`, "tasks", 1, "1.5 is not an integer"},
		{`{"id":"j-1","submit":1,"start":2,"end":3,"tasks":"1"}`, "tasks", 1, "tasks cannot be a JSON string"},
		{`{"id":1,"submit":1,"start":2,"end":3,"tasks":1}`, "id", 1, "id cannot be a JSON number"},
		{`[{"id":"j-1"}]`, "", 1, "is a JSON array"},
		{"id,user,queue,submit,start,end,tasks,gpus\nj-1,a,q,1,2,900000000,1,1\n", "end", 2, "the job ran"},
		{"id;user;queue;submit;start;end;tasks;gpus\nj-1;a;q;1;1.234;2;1;1\n", "start", 2, "1.234 is ambiguous: it could mean 1234 or 1.234"},
		{"id,user,queue,submit,start,end,tasks,gpus\nTotal,,,,,,9,9\n", "", 2, "the row is a totals row"},
		{"timestamp,duration,num_gpus,cluster\n" + strings.Repeat("x", 1<<17), "", 2, "longer"},
	} {
		_, err := simulate.ReadTrace("file.csv", strings.NewReader(c.text))
		var f *fault.Error
		if !errors.As(err, &f) {
			t.Errorf("ReadTrace(%.60q) returned %v, want a *fault.Error", c.text, err)
			continue
		}
		if f.Fault.Field != c.field || f.Fault.Line != c.line || !strings.Contains(f.Fault.Message, c.wantError) || !strings.HasPrefix(f.Fault.Message, "file.csv") {
			t.Errorf("ReadTrace(%.60q) reported field %q, line %d and message %q, want field %q, line %d and a message with the file name and %q", c.text, f.Fault.Field, f.Fault.Line, f.Fault.Message, c.field, c.line, c.wantError)
		}
		if f.Fault.Hint == "" || (f.Fault.Kind != pb.ErrorKind_ERROR_KIND_INVALID && f.Fault.Kind != pb.ErrorKind_ERROR_KIND_LIMIT) {
			t.Errorf("ReadTrace(%.60q) reported kind %v and hint %q, want INVALID or LIMIT with a hint", c.text, f.Fault.Kind, f.Fault.Hint)
		}
	}
}

func TestNodeListIsParsedAndScaled(t *testing.T) {
	f, err := os.Open("testdata/nodes.csv")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	nodes, err := simulate.ReadNodes("nodes.csv", f)
	if err != nil || len(nodes) != 3 {
		t.Fatalf("ReadNodes() returned %d nodes and error %v, want 3 nodes", len(nodes), err)
	}
	if n := nodes[1]; n != (simulate.Node{Name: "node-1", CPUMilli: 96000, MemoryBytes: 393216 << 20, GPUs: 8, Model: "V100M16"}) {
		t.Errorf("ReadNodes()[1] = %+v, want node-1 with 96 CPUs, 384 GiB and 8 V100M16 GPUs", n)
	}
	for factor, want := range map[float64]string{
		0.1: "[node-0]", 1: "[node-0 node-1 node-2]", 1.34: "[node-0 node-0+1 node-1 node-2]", 2: "[node-0 node-0+1 node-1 node-1+1 node-2 node-2+1]",
	} {
		var names []string
		for _, n := range simulate.ScaleCluster(nodes, factor) {
			names = append(names, n.Name)
		}
		if got := fmt.Sprint(names); got != want {
			t.Errorf("ScaleCluster(%v) = %s, want %s", factor, got, want)
		}
	}
	if _, err := simulate.ReadNodes("n", strings.NewReader("sn,cpu_milli,gpu,model\n")); err == nil || !strings.Contains(err.Error(), "memory_mib") {
		t.Errorf("ReadNodes() without a memory column returned %v, want an error that names memory_mib", err)
	}
}

func TestClusterSizeDescriptionIsParsed(t *testing.T) {
	nodes, err := simulate.ParseClusterShape("64x8xH100-80GB")
	if err != nil || len(nodes) != 64 || nodes[63].GPUs != 8 || nodes[0].Model != "H100-80GB" {
		t.Errorf("ParseClusterShape() returned %d nodes and error %v, want 64 nodes with 8 H100-80GB GPUs", len(nodes), err)
	}
	for _, text := range []string{"", "64", "0x8", "64x8x", "64x2000", "999999x8", "-1x8", "8 x 8", "64x8xbad model"} {
		if _, err := simulate.ParseClusterShape(text); err == nil || fault.From(err).Fault.Hint == "" {
			t.Errorf("ParseClusterShape(%q) returned %v, want an error with a hint", text, err)
		}
	}
}

// TestTraceWithTooManyRowsIsRejected checks that a file with too many rows is rejected before
// any row is loaded into memory.
func TestTraceWithTooManyRowsIsRejected(t *testing.T) {
	for rows, fits := range map[int64]bool{3: true, simulate.MaxTraceRows + 1: true, 2 * simulate.MaxTraceRows: false} {
		err := simulate.CheckRowLimit("long.csv", io.LimitReader(emptyRowReader{}, rows))
		if (err == nil) != fits || err != nil && !strings.Contains(err.Error(), "the file has more than 5000000 rows") {
			t.Errorf("CheckRowLimit() for %d rows = %v, want within the limit = %v", rows, err, fits)
		}
	}
}

// emptyRowReader is an endless reader of empty lines.
type emptyRowReader struct{}

func (emptyRowReader) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = '\n'
	}
	return len(p), nil
}

func TestClusterSizeLimitAppliesAfterScaling(t *testing.T) {
	for _, c := range []struct {
		shape  string
		factor float64
		ok     bool
	}{{"100000x8", 1, true}, {"100000x1024", 1, false}, {"100000x0", 1.1, false}, {"1000x8", 1000, false}, {"1000x1024", 0.5, true}} {
		nodes, err := simulate.ParseClusterShape(c.shape)
		if err != nil {
			t.Fatal(err)
		}
		if err := simulate.CheckClusterSize(nodes, c.factor); (err == nil) != c.ok {
			t.Errorf("CheckClusterSize(%s, %v) = %v, want accepted = %v", c.shape, c.factor, err, c.ok)
		}
	}
}
