package jobspec

import (
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec/fields"
)

func TestFormattedJobFileLooksHandwritten(t *testing.T) {
	const file = `name: train
priority: 0
labels:
  team: vision
count: 2..4
command: |
  echo "rank $RANK"

  python train.py
env:
  EMPTY: ""
  STEPS: "100"
resources:
  cpu: 0.5
  memory: 32Gi
  gpus: 1
retries: 2
after:
  - job: prepare
    on: any
time_limit: 1h30m
`
	spec, err := Parse("job.yaml", []byte(file))
	if err != nil {
		t.Fatal(err)
	}
	if name, text, err := Format(spec); err != nil || name != "train.yaml" || string(text) != file {
		t.Errorf("Format() returned name %s, error %v and text:\n%s\nwant train.yaml with:\n%s", name, err, text, file)
	}
}

func checkFormatRoundTrip(t interface{ Errorf(string, ...any) }, spec *pb.JobSpec) {
	name, text, err := Format(spec)
	if err != nil {
		t.Errorf("Format(%v) failed: %v\n%s", spec, err, jobFields(canonicalSpec(spec), &pb.JobSpec{Priority: DefaultPriority}).marshal())
		return
	}
	if got, err := Parse(name, text); err != nil || !proto.Equal(canonicalSpec(got), canonicalSpec(spec)) {
		t.Errorf("Parse() of the formatted job file\n%s\nreturned %v, %v, want %v", text, got, err, spec)
	}
}

func TestFormatRoundTripsValidJobFiles(t *testing.T) {
	valid := 0
	for _, name := range []string{"testdata/good.txt", "testdata/service.txt"} {
		archive, err := txtar.ParseFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for i := 0; i < len(archive.Files); i += 2 {
			if spec, err := Parse("/jobs/"+archive.Files[i].Name, archive.Files[i].Data); err == nil {
				valid++
				checkFormatRoundTrip(t, spec)
			}
		}
	}
	if valid == 0 {
		t.Error("testdata has no valid job file, want at least one")
	}
}

// TestJobFileFormatterWritesEveryDocumentedField fails if a new field of job files is missing from
// Format. It skips validation, because many fields are valid only together with other fields.
func TestJobFileFormatterWritesEveryDocumentedField(t *testing.T) {
	decode := func(text string) *pb.JobSpec {
		d := &decoder{path: "/jobs/job.yaml", lines: map[string]int{}}
		root := d.parseTree([]byte(text))
		if root == nil {
			t.Fatalf("parseTree(%s) failed: %v", text, d.sortedErrors())
		}
		return canonicalSpec(d.decodeJob(root))
	}
	for _, f := range describedFields(fields.JobFile.Fields, "", func(entries string) string { return "{" + entries + "}" }) {
		want := decode(f.file(f.Example))
		if len(want.Roles) == 0 {
			want.Roles = []*pb.RoleSpec{{Name: DefaultRoleName, Count: 1}}
		}
		for _, r := range want.Roles {
			if len(r.Command) == 0 {
				r.Command = []string{"true"}
			}
			for _, in := range r.Inputs {
				if in.Artifact == nil {
					in.Artifact = &pb.ArtifactRef{Name: "data"}
				}
			}
			for _, out := range r.Outputs {
				out.Path = "out"
			}
		}
		if f.path == "array.indices" { // the YAML parser misreads the example's 10-20:2 inside braces
			want.Array.Indices = "1-5,8"
		}
		for _, dep := range want.After {
			dep.Job = "prepare"
		}
		want = canonicalSpec(want)
		text := jobFields(want, &pb.JobSpec{Priority: DefaultPriority}).marshal()
		if got := decode(string(text)); !proto.Equal(got, want) {
			t.Errorf("field %s: the formatted job file\n%s\nparses as %v, want %v", f.path, text, got, want)
		}
	}
}

func TestJobFileFormatterPreservesArbitraryText(t *testing.T) {
	pieces := rapid.SampledFrom([]string{"a", "true", "null", "1", " ", "\n", "\t", "\r", "#", ":", "-", "--", "'", `"`, `\`, "$", "{", "[", ",", "&", "*", "|", ">", "~", "=", "@", "/", "é", "“", "\u202e", "\x1b", "😀"})
	rapid.Check(t, func(t *rapid.T) {
		text := ""
		for _, piece := range rapid.SliceOfN(pieces, 0, 8).Draw(t, "text") {
			text += piece
		}
		checkFormatRoundTrip(t, &pb.JobSpec{Name: "text", Roles: []*pb.RoleSpec{
			{Name: "list", Count: 1, Command: []string{"echo", text}, Env: map[string]string{"TEXT": text}},
			{Name: "shell", Count: 1, Command: []string{"/bin/sh", "-c", "echo " + text}},
		}})
	})
}

func TestJobFileFormatterRejectsSubsetOfJobArray(t *testing.T) {
	spec := &pb.JobSpec{Name: "part", Array: &pb.ArraySpec{Indices: "3", Whole: "0-9"}, Roles: []*pb.RoleSpec{{Name: DefaultRoleName, Count: 1, Command: []string{"true"}}}}
	if _, text, err := Format(spec); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
		t.Errorf("Format() of a partial job array returned %v, want a CONFLICT error; output:\n%s", err, text)
	}
}
