package taskconventions

import "testing"

func TestImageFilePathResolvesAgainstDirectory(t *testing.T) {
	for _, c := range []struct {
		folder, image, want string
		file                bool
	}{
		{"/jobs", "/shared/train.sif", "/shared/train.sif", true},
		{"/jobs", "train.sif", "/jobs/train.sif", true},
		{"/jobs", "../images/train.sqsh", "/images/train.sqsh", true},
		{"/jobs", "./train", "/jobs/train", true},
		{"", "train.sif", "train.sif", false},
		{"/jobs", "team/train:1.2", "team/train:1.2", false},
		{"/jobs", "nvcr.io/nvidia/pytorch:24.10-py3", "nvcr.io/nvidia/pytorch:24.10-py3", false},
		{"/jobs", "", "", false},
	} {
		if got := ResolveImagePath(c.folder, c.image); got != c.want || IsImageFile(got) != c.file {
			t.Errorf("ResolveImagePath() of %s in %q = %s with IsImageFile() = %v, want %s and %v", c.image, c.folder, got, IsImageFile(got), c.want, c.file)
		}
	}
}
