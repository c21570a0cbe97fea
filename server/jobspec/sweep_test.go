package jobspec

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func mustParseSweep(t *testing.T, section string) *pb.JobSpec {
	t.Helper()
	spec, err := Parse("job.yaml", []byte("command: ls\nsweep: "+section))
	if err != nil {
		t.Fatalf("Parse(%s) failed: %v", section, err)
	}
	return spec
}

func describeColumns(columns []*pb.SweepParameter) string {
	var parts []string
	for _, p := range columns {
		parts = append(parts, p.Name+"="+strings.Join(p.Values, "|"))
	}
	return strings.Join(parts, " ")
}

func TestSweepExpandsToLiteralValuesAndRoundTrips(t *testing.T) {
	for section, want := range map[string]string{
		`{grid: {lr: [1e-3, 0.10], id: [007, yes, True]}, metric: f1, goal: max, parallel: 2}`: "lr=1e-3|1e-3|1e-3|0.10|0.10|0.10 id=007|yes|True|007|yes|True",
		`{runs: [{a: 1, b: "x, y"}, {b: "", a: "null"}], grid: {c: [0x1F, 1_000]}}`:            "a=1|1|null|null b=x, y|x, y|| c=0x1F|1_000|0x1F|1_000",
		`{grid: {a: [1, 1], b: "$(x); 'a b'"}}`:                                                "a=1|1 b=$(x); 'a b'|$(x); 'a b'",
		// A seed must give the same values in every release.
		`{random: {lr: {log_uniform: [1e-5, 1e-2]}, n: {integer: [2, 8]}, p: {uniform: [0, 0.5]}, f: [a, b]}, samples: 2, seed: 7}`: "lr=9.9143e-05|0.00840369 n=7|8 p=0.243874|0.440627 f=a|a",
	} {
		spec := mustParseSweep(t, section)
		if got := describeColumns(spec.Array.Parameters); got != want {
			t.Errorf("Parse(%s) returned the parameters %s, want %s", section, got, want)
		}
		checkFormatRoundTrip(t, spec)
	}
}

func TestRandomSamplesFollowTheirDistributions(t *testing.T) {
	const section = `{random: {lr: {log_uniform: [1e-6, 1]}, n: {integer: [-1, 1]}}, samples: %d, seed: %d}`
	sample := func(n, seed int) []*pb.SweepParameter {
		return mustParseSweep(t, fmt.Sprintf(section, n, seed)).Array.Parameters
	}
	columns, small := sample(1000, 0), 0
	for _, text := range columns[0].Values {
		v, err := strconv.ParseFloat(text, 64)
		if err != nil || v < 1e-6 || v > 1 {
			t.Fatalf("log_uniform drew %s, want a number from 1e-6 to 1", text)
		}
		if v < 1e-3 {
			small++
		}
	}
	if small < 450 || small > 550 {
		t.Errorf("log_uniform drew %d of 1000 values below 1e-3, want about 500", small)
	}
	if got := slices.Compact(slices.Sorted(slices.Values(columns[1].Values))); !slices.Equal(got, []string{"-1", "0", "1"}) {
		t.Errorf("integer drew the values %v, want -1, 0 and 1", got)
	}
	if got, want := sample(3, 0)[0].Values, columns[0].Values[:3]; !slices.Equal(got, want) {
		t.Errorf("3 samples are %v, want the first 3 of 1000 samples, %v", got, want)
	}
	if got := sample(3, 1)[0].Values; slices.Equal(got, columns[0].Values[:3]) {
		t.Errorf("seed 1 drew %v, want other values than seed 0", got)
	}
}

func TestDiscreteRandomSamplesAreDistinct(t *testing.T) {
	for _, c := range []struct {
		random            string
		samples, distinct int
	}{
		{"{a: [1, 2, 3], b: [w, x, y, z]}", 12, 12},
		{"{a: {integer: [1, 500]}, b: [x, y]}", 1000, 1000},
		{"{a: [1, 1], b: [x, y]}", 4, 2},
		{"{a: {integer: [0, 1e15]}, b: {integer: [0, 1e15]}}", 5, 5},
	} {
		sample := func(n int) (rows []string) {
			columns := mustParseSweep(t, fmt.Sprintf("{random: %s, samples: %d}", c.random, n)).Array.Parameters
			for i := range n {
				rows = append(rows, columns[0].Values[i]+" "+columns[1].Values[i])
			}
			return rows
		}
		rows := sample(c.samples)
		if got := len(slices.Compact(slices.Sorted(slices.Values(rows)))); got != c.distinct {
			t.Errorf("%d samples of %s have %d distinct configurations, want %d", c.samples, c.random, got, c.distinct)
		}
		if fewer := sample(c.samples - 1); !slices.Equal(fewer, rows[:len(fewer)]) {
			t.Errorf("one more sample of %s changed the earlier samples", c.random)
		}
	}
	_, err := Parse("job.yaml", []byte("command: ls\nsweep: {random: {a: [1, 2]}, samples: 3}"))
	if err == nil || !strings.Contains(err.Error(), "only 2 combinations") || !strings.Contains(err.Error(), "grid") {
		t.Errorf("Parse() of 3 samples of 2 combinations = %v, want an error that suggests a grid", err)
	}
}

func TestGridParameterKeepsCommasInsideBalancedBrackets(t *testing.T) {
	for list, want := range map[string]string{
		"[64,64],[128,128]":   "[64,64]|[128,128]",
		"{a:[1,2],b:(3,4)},5": "{a:[1,2],b:(3,4)}|5",
		"a(,[1,2],b":          "a(|[1,2]|b",
		"a),b],c":             "a)|b]|c",
		"[0,1),(1,2]":         "[0|1)|(1|2]",
		`a\,b,[c\,d]`:         "a,b|[c,d]",
	} {
		p, err := ParseGridParameter("l=" + list)
		if got := strings.Join(p.GetValues(), "|"); err != nil || got != want {
			t.Errorf("ParseGridParameter(l=%s) = %s, %v, want %s", list, got, err, want)
		}
	}
}

func TestValidateRejectsInvalidSweep(t *testing.T) {
	one := func(name string, values ...string) []*pb.SweepParameter {
		return []*pb.SweepParameter{{Name: name, Values: values}}
	}
	for want, array := range map[string]*pb.ArraySpec{
		`invalid parameter name "a=b"`:                                                 {Count: 1, Parameters: one("a=b", "1")},
		"the parameter a has 1 values, but the array has 2 indices":                    {Count: 2, Parameters: one("a", "1")},
		"the parameter a has 1 values, but the array has 3 indices":                    {Indices: "1", Whole: "0-2", Parameters: one("a", "1")},
		"the sweep has no run with the index 5":                                        {Indices: "5", Whole: "0-1", Parameters: one("a", "1", "2")},
		"the indices of a sweep must start at 0, have no gaps and stay below 10000":    {Indices: "1,2", Parameters: one("a", "1", "2")},
		"the value of a for run 0 contains a NUL byte or invalid UTF-8":                {Count: 1, Parameters: one("a", "\x00")},
		"the value of a for run 0 is 8193 bytes long; the limit is 8192":               {Count: 1, Parameters: one("a", strings.Repeat("x", 8193))},
		"the parameter values of all runs total 600308 bytes; the limit is 524288":     {Count: 100, Parameters: one("a", slices.Repeat([]string{strings.Repeat("x", 6000)}, 100)...)},
		"the parameters a-b and A_B both set the environment variable LLMOS_PARAM_A_B": {Count: 1, Parameters: append(one("a-b", "1"), one("A_B", "1")...)},
		"unknown goal 9": {Count: 1, Goal: 9},
	} {
		spec := mustParseSweep(t, "{grid: {a: 1}}")
		spec.Array = array
		if errs, _ := Validate(spec).(ErrorList); len(errs) != 1 || errs[0].Fault.Message != want {
			t.Errorf("Validate() = %v, want the message %q", errs, want)
		}
	}
}

func TestParameterFileIsReadOrRejected(t *testing.T) {
	const plain = "lr=0.001|0.5 batch_size=32|64"
	for text, want := range map[string]string{
		"lr,batch_size\n0.001,32\n0.5,64":                         plain,
		"\ufeffLR,Batch Size,\r\n0.001, 32,\r\n,,\r\n0.5,64,\r\n": plain,
		"# Exported: today\nlr,batch_size\n0.001,32\n0.5,64":      plain,
		"sep=;\nlr;batch_size\n0,001;32\n0,5;64\n":                plain,
		"Plan (May)\t\n\nlr\tbatch_size\n0.001\t32\n0.5\t64\n":    plain,
		"reduction,\nsum,\n007,\n":                                "reduction=sum|007",
		"a,b\n\"x, \"\"y\"\"\",\"[64,128]\"\n":                    `a=x, "y" b=[64,128]`,
		"":                                                        "the file has no header (hint: the first row must name the parameters, such as lr,batch_size)",
		"lr,n\n-,s\n1,2\n3,4\n":                                   "the row below the header looks like a row of units: it has text where all other rows have numbers (hint: remove the row; if the row is a run, move it to the end)",
		"lr\n":                                                    "the file has a header but no runs (hint: add one row of values for each run)",
		"0.1,32\n0.2,64\n":                                        "line 1: invalid parameter name \"0.1\" (hint: the first row must name the parameters, such as lr,batch_size; a name has at most 64 letters, digits, _, . and -, and starts with a letter or _)",
		"lr (max),opt\na,b\nc,d":                                  "line 1: invalid parameter name \"lr_(max)\" (hint: the first row must name the parameters, such as lr,batch_size; a name has at most 64 letters, digits, _, . and -, and starts with a letter or _)",
		",lr\n0,0.1\n":                                            "line 1: column 1 has no name (hint: name the column, or delete the column)",
		"lr,LR\n1,2\n":                                            "line 1: two columns have the name \"lr\" (hint: rename or delete one column)",
		"Plan\nlr,n\n1,2\n":                                       "line 2: the row has 2 fields, but the header has 1 (hint: the first row must name the parameters, such as lr,batch_size; remove a title above that row)",
		"lr,n\n1,2\nA note,\n":                                    "line 3: the row has no value for n (hint: fill in the cell, or remove the row if it is a note)",
		"lr,n\n1,2\nlr,n\n":                                       "line 3: the row repeats the header (hint: remove the row)",
		"lr,n\n1,2\nTotal,2\n":                                    "line 3: the row is a totals row: its first field is \"Total\" (hint: remove the row, because llmos counts each row separately)",
		"lr,n\n#DIV/0!,2\n":                                       "line 2: the value of lr is the spreadsheet error #DIV/0! (hint: correct the cell, and save the file again)",
		"lr,n\n0.5,\"64,128\"\n":                                  "line 2: the value \"64,128\" of n is ambiguous: it could be a list, or a number with a decimal comma or a thousands separator (hint: write a number as 0.5 or 1000, and a list as [64,128])",
	} {
		columns, err := ParseParameterFile([]byte(text))
		got := describeColumns(columns)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("ParseParameterFile(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestParameterInInlineCodeIsRejected(t *testing.T) {
	for command, rejected := range map[string]bool{
		`["-c", "train ${LLMOS_PARAM_X}"]`:             true,
		`[python, -c, "print(${LLMOS_PARAM_X})"]`:      true,
		`[bash, -c, "train ${LLMOS_PARAM_X}"]`:         false,
		`[train, -c, "configs/${LLMOS_PARAM_X}.yaml"]`: false,
	} {
		_, err := Parse("job.yaml", []byte("image: trainer\nsweep: {grid: {x: 1}}\ncommand: "+command))
		if (err != nil) != rejected || rejected && !strings.Contains(err.Error(), "could run as code") {
			t.Errorf("Parse(%s) = %v, want a rejection: %t", command, err, rejected)
		}
	}
}
