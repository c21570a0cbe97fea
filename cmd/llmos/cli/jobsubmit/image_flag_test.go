package jobsubmit

import (
	"path/filepath"
	"testing"

	"github.com/spf13/pflag"
)

func TestImageFlagMakesFilePathAbsolute(t *testing.T) {
	here, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(here)
	for given, want := range map[string]string{"images/train.sif": here + "/images/train.sif", "/shared/train.sif": "/shared/train.sif", "python:3.12": "python:3.12"} {
		var image string
		f := pflag.NewFlagSet("", pflag.ContinueOnError)
		addImageFlag(f, &image, "an image")
		if err := f.Parse([]string{"--image", given}); err != nil || image != want {
			t.Errorf("--image %s was parsed as %q, %v; want %q", given, image, err, want)
		}
	}
}
