package jobspec

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/prototext"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

var rewrite = flag.Bool("rewrite", false, "update the golden files in testdata")

// formatSpecOrErrors formats a spec as text, or formats its errors one per line as the CLI prints
// them.
func formatSpecOrErrors(spec *pb.JobSpec, err error) string {
	if errs, ok := errors.AsType[ErrorList](err); ok {
		var b strings.Builder
		for _, e := range errs {
			f := e.Fault
			fmt.Fprintf(&b, "%d: %s: %s", f.Line, f.Field, f.Message)
			if f.Hint != "" {
				fmt.Fprintf(&b, " [%s]", f.Hint)
			}
			b.WriteByte('\n')
		}
		return b.String()
	}
	if err != nil {
		return "not of type Faults: " + err.Error() + "\n"
	}
	raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(spec)
	if err != nil {
		return err.Error()
	}
	text := &strings.Builder{}
	indentJSON(text, raw)
	return text.String()
}

// TestJobFilesMatchGoldenOutput parses every job file in testdata/*.txt and compares the result
// with the section that follows the file.
func TestJobFilesMatchGoldenOutput(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/*.txt) found no golden files, want at least one (error %v)", err)
	}
	for _, name := range files {
		archive, err := txtar.ParseFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for i := 0; i+1 < len(archive.Files); i += 2 {
			in, want := archive.Files[i], &archive.Files[i+1]
			got := formatSpecOrErrors(Parse("/jobs/"+in.Name, in.Data))
			if *rewrite {
				want.Data = []byte(got)
			} else if got != string(want.Data) {
				t.Errorf("golden file %s: Parse(%s) does not match\ninput:\n%s\ngot:\n%s\nwant:\n%s", name, in.Name, in.Data, got, want.Data)
			}
		}
		if *rewrite {
			if err := os.WriteFile(name, txtar.Format(archive), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestParseEnforcesSizeAndNestingLimits(t *testing.T) {
	deep := strings.Repeat("[", 5000)
	cases := map[string]string{
		"the limit is 1048576": "command: " + strings.Repeat("x", MaxFileBytes),
		"nested":               "command: " + deep,
		"levels deep":          strings.Repeat("- ", 5000) + "x",
		"the limit is 50000":   "command: [" + strings.Repeat("a,", 60_000) + "]",
		"key is longer":        strings.Repeat("k", 500) + ": 1",
		"expand to 400100 values; the limit is 400000": "a: &a {" + yamlMappingEntries(4000) + "}\n" + strings.Repeat("b: {<<: *a}\n", 100),
		"after YAML merge keys are expanded":           "a: &a {" + yamlMappingEntries(4000) + "}\n" + strings.Repeat("b: {<<: *a}\n", 20),
	}
	for want, src := range cases {
		_, err := Parse("x.yaml", []byte(src))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Parse() returned %v, want an error that contains %q", err, want)
		}
	}
}

func yamlMappingEntries(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "k%d: 1,", i)
	}
	return b.String()
}

func TestParseLimitsNumberOfErrors(t *testing.T) {
	var src strings.Builder
	src.WriteString("command: x\n")
	for i := range 500 {
		fmt.Fprintf(&src, "zz%d: 1\n", i)
	}
	_, err := Parse("x.yaml", []byte(src.String()))
	var errs ErrorList
	if !errors.As(err, &errs) || len(errs) != maxReportedErrors+1 {
		t.Fatalf("Parse() of 500 unknown fields returned %d errors, want %d", len(errs), maxReportedErrors+1)
	}
	if last := errs[maxReportedErrors].Fault.Message; last != "400 more errors are not shown" {
		t.Errorf("the last Parse() error is %q, want \"400 more errors are not shown\"", last)
	}
}

func TestParseErrorsCombineIntoOneAPIError(t *testing.T) {
	_, err := Parse("x.yaml", []byte("command: x\ncount: -1\npriority: 101\n"))
	one := fault.From(err).Fault
	if one.Kind != pb.ErrorKind_ERROR_KIND_INVALID || one.Field != "count" || one.Line != 2 {
		t.Errorf("the combined Parse() error is %s, want kind INVALID for field count on line 2", prototext.Format(one))
	}
	if want := "invalid task count -1: must be at least 1; priority: 101 is out of range"; one.Message != want {
		t.Errorf("the combined Parse() error has the message %q, want %q", one.Message, want)
	}
}

// FuzzParse checks that Parse never panics, returns only INVALID errors that have a message, and
// returns only specs that pass validation.
func FuzzParse(f *testing.F) {
	files, _ := filepath.Glob("testdata/*.txt")
	for _, name := range files {
		archive, err := txtar.ParseFile(name)
		if err != nil {
			f.Fatal(err)
		}
		for i := 0; i < len(archive.Files); i += 2 {
			f.Add(archive.Files[i].Data)
		}
	}
	f.Fuzz(func(t *testing.T, src []byte) {
		spec, err := Parse("/jobs/fuzz.yaml", src)
		if err == nil {
			if err := Validate(spec); err != nil {
				t.Fatalf("Validate() of a spec that Parse() accepted = %v, want nil", err)
			}
			return
		}
		var errs ErrorList
		if !errors.As(err, &errs) || len(errs) == 0 || spec != nil {
			t.Fatalf("Parse() = %v, %v, want no spec and a non-empty ErrorList", spec, err)
		}
		for _, e := range errs {
			if e.Fault.Kind != pb.ErrorKind_ERROR_KIND_INVALID || e.Fault.Message == "" || e.Fault.Line < 0 {
				t.Fatalf("Parse() returned the error %s, want kind INVALID, a message and a non-negative line", prototext.Format(e.Fault))
			}
		}
	})
}

func TestExampleJobFilesParse(t *testing.T) {
	files, err := filepath.Glob("../../deploy/jobs/*.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		src, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if filepath.Base(name) == "queues.yaml" {
			continue // This is not a job file. The tests in deploy/jobs cover it.
		}
		if _, err := Parse("/jobs/"+filepath.Base(name), src); err != nil {
			t.Errorf("Parse() of the example %s failed:\n%v", name, err)
		}
	}
}
