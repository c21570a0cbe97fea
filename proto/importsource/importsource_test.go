package importsource

import (
	"slices"
	"strings"
	"testing"
)

func TestParseRepoSeparatesRevisionAndPath(t *testing.T) {
	for url, want := range map[string]Repo{
		"hf://a/b/":                         {},
		"hf://models/a/b/x@1.txt":           {Subpath: "x@1.txt"},
		"hf://a/b/@v1":                      {Revision: "v1"},
		"hf://a/b@v1/x/a..b":                {Revision: "v1", Subpath: "x/a..b"},
		"hf://a/b@fix%2Ftypo/x%20y":         {Revision: "fix/typo", Subpath: "x%20y"},
		"hf://a/b@refs/pr/12":               {Revision: "refs/pr/12"},
		"hf://a/b@refs%2Fpr%2F12/**":        {Revision: "refs/pr/12", Subpath: "**"},
		"hf://a/b@refs/convert/parquet/x/*": {Revision: "refs/convert/parquet", Subpath: "x/*"},
		"hf://a/b:Q8_0@fix/typo":            {Quantization: "Q8_0", Revision: "fix/typo"},
		"hf://datasets/a/b/x/":              {Dataset: true, Subpath: "x/"},
	} {
		want.Org, want.Name = "a", "b"
		for _, text := range []string{url, want.String()} {
			if got, err := ParseRepo(text); err != nil || got != want {
				t.Errorf("ParseRepo(%q) = %#v, %v; want %#v", text, got, err, want)
			}
		}
	}
	for _, rest := range []string{"a", "datasets/a", "spaces/a/b", "a/b@", "a/b@/x", "a/b@x%2F..%2Fy", "a/b/../c", "a/b//c", "a/b/c\n", "a/b/c**",
		"a/b:Q8_0/c", "datasets/a/b:Q8_0", "a/b/" + strings.Repeat("c", maxSubpathBytes+1)} {
		if got, err := ParseRepo(hubScheme + rest); err == nil {
			t.Errorf("ParseRepo(%q) = %#v, want an error", hubScheme+rest, got)
		}
	}
}

func TestSubpathSelectsFiles(t *testing.T) {
	files := strings.Fields(".hidden a.csv b.csv c[1].csv c1.csv data.txt data/a.csv data/é/b.csv x[")
	for subpath, want := range map[string]string{
		"**":            strings.Join(files, " "),
		"data":          "data/a.csv data/é/b.csv",
		"*/":            "data/a.csv data/é/b.csv",
		"data/?":        "data/é/b.csv",
		"?.csv":         "a.csv b.csv",
		"*n":            ".hidden",
		"**/b.csv":      "b.csv data/é/b.csv",
		"data/**/a.csv": "data/a.csv",
		"[!a].csv":      "b.csv",
		"[^a].csv":      "a.csv",
		"[]a-b].csv":    "a.csv b.csv",
		"[b-a].csv":     "",
		"c[1].csv":      "c[1].csv",
		"?[":            "x[",
		"data[!.]a.csv": "",
		"dat":           "",
	} {
		matches, err := Repo{Subpath: subpath}.Select(files)
		if err != nil {
			t.Fatal(err)
		}
		if got := slices.DeleteFunc(slices.Clone(files), func(f string) bool { return !matches(f) }); strings.Join(got, " ") != want {
			t.Errorf("Select() with the path %q matches %q, want %q", subpath, got, want)
		}
	}
}
