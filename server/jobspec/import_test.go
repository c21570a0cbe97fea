package jobspec

import "testing"

func TestURLInputGetsAnArtifactNameAndAPath(t *testing.T) {
	for text, want := range map[string]string{
		"hf://Org/Model-1.5B@refs/pr/1":          "hf/Org/Model-1.5B Model-1.5B",
		"data=hf://datasets/org/rows":            "hf/datasets/org/rows data",
		"s3://b/.a b/c/?endpoint=http://h:1/x&y": "s3/b/_a_b/c c",
		"hf://datasets/org/rows/year=2026/*":     "hf/datasets/org/rows rows",
		"s3://b/year=2026":                       "s3/b/year_2026 year=2026",
	} {
		if in, imports, err := ParseInput(text); err != nil || len(imports) != 1 || in.Artifact.Name+" "+in.Path != want {
			t.Errorf("ParseInput(%q) = %v, %v, %v; want %s", text, in, imports, err, want)
		}
	}
	for _, text := range []string{"hf://model", "hf://datasets/rows", "hf://a/b/../c", "hf://a/b@x/../y", "s3://", "https://example.com/a"} {
		if _, _, err := ParseInput(text); err == nil {
			t.Errorf("ParseInput(%q) succeeded, want an error", text)
		}
	}
}

func TestURLInputIsRejectedWithoutTheCLI(t *testing.T) {
	f, err := ParseFile("job.yaml", "job.yaml", []byte("command: x\ninputs: [hf://org/model]\n"))
	if err != nil {
		t.Fatal(err)
	}
	if err := f.RejectProjects(); err != nil {
		t.Errorf("RejectProjects() = %v, want no error for a file with imports", err)
	}
}
