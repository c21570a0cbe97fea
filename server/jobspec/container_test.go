package jobspec

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestContainerMountsAreParsedAndValidated(t *testing.T) {
	for _, c := range []struct{ text, says string }{ // Each mount belongs to a role that has an image.
		{"/datasets", ""},
		{"/datasets/imagenet:/data", ""},
		{"/datasets:/data:ro", ""},
		{"datasets:/data", ""},
		{"datasets/imagenet:/data:ro", ""},
		{"datasets", `"datasets" has no target path in the container`},
		{":/data", `invalid mount ":/data"`},
		{"/a:/b:/c", `invalid mount "/a:/b:/c"`},
		{"/a::ro", `invalid mount "/a::ro"`},
		{"/a/../etc:/data", `"/a/../etc" must not contain . or ..`},
		{"/a:data", `invalid mount target "data"`},
		{"/a:/", `invalid mount target "/"`},
	} {
		m, err := parseMount(c.text)
		if err == nil {
			if formatMount(m) != c.text {
				t.Errorf("%s is written as %s", c.text, formatMount(m))
			}
			for _, e := range validateContainer(&pb.RoleSpec{Image: "python", Mounts: []*pb.MountSpec{m}}) {
				err = e
			}
		}
		if c.says == "" && err != nil || c.says != "" && (err == nil || !strings.Contains(err.Error(), c.says)) {
			t.Errorf("%s: %v, want %q", c.text, err, c.says)
		}
	}
}

func TestJobWithoutImageCannotMountAtDifferentPath(t *testing.T) {
	for text, fine := range map[string]bool{"/data": true, "/data:/data:ro": true, "/data:/other": false, "data:/data": false} {
		m, err := parseMount(text)
		if err != nil {
			t.Fatal(err)
		}
		if found := validateContainer(&pb.RoleSpec{Command: []string{"x"}, Mounts: []*pb.MountSpec{m}}); (len(found) == 0) != fine {
			t.Errorf("%s: %v", text, found)
		}
	}
	isRange := []*pb.MountSpec{{Source: "/a", Target: "/data"}, {Source: "/b", Target: "/data/"}}
	if found := validateContainer(&pb.RoleSpec{Image: "x", Mounts: isRange}); len(found) != 1 || !strings.Contains(found[0].Error(), "mounts[0] already uses the target path /data") {
		t.Errorf("two at one path: %v", found)
	}
}

// TestArgumentsRequireCommandOrImage checks how words are split between a role's command and its
// arguments, and that arguments need a command or image to receive them.
func TestArgumentsRequireCommandOrImage(t *testing.T) {
	for _, c := range []struct {
		image, command, args string
		wantCommand, want    string
		faults               int
	}{
		{"vllm", "", "--model tiny", "", "--model tiny", 0},
		{"vllm", "--model tiny", "", "", "--model tiny", 0},
		{"vllm", "python serve.py", "--model tiny", "python serve.py --model tiny", "", 0},
		{"", "python serve.py", "--model tiny", "python serve.py --model tiny", "", 0},
		{"", "", "--model tiny", "", "--model tiny", 1},
	} {
		r := &pb.RoleSpec{Image: c.image, Command: strings.Fields(c.command), Args: strings.Fields(c.args)}
		normalizeContainerArgs(r)
		if strings.Join(r.Command, " ") != c.wantCommand || strings.Join(r.Args, " ") != c.want || len(validateContainer(r)) != c.faults {
			t.Errorf("%+v: command %q, arguments %q, %v", c, r.Command, r.Args, validateContainer(r))
		}
	}
}

func TestImageReferencesAreValidated(t *testing.T) {
	for image, hintText := range map[string]string{
		"python:3.12": "", "/shared/images/train.sif": "", "/shared/My Images/train 1.sif": "", "Python": `invalid image reference "Python"`,
		"/shared/../etc/x.sif": `invalid image file path "/shared/../etc/x.sif"`, "/": `invalid image file path "/"`, "/a\nb": "invalid image file path", "/a\x00.sif": "invalid image file path",
	} {
		found := validateContainer(&pb.RoleSpec{Image: image})
		if hintText == "" && len(found) > 0 || hintText != "" && (len(found) != 1 || !strings.Contains(found[0].Error(), hintText)) {
			t.Errorf("%q: %v, want %q", image, found, hintText)
		}
	}
}

func TestDefaultJobNameComesFromCommandOrImage(t *testing.T) {
	for image, want := range map[string]string{"": "--model x", "python": "python", "nvcr.io/nvidia/pytorch:24.01-py3": "pytorch", "localhost:5000/a/b@sha256:12": "b", "x:1@sha256:12": "x", "/shared/train.v2.sif": "train.v2"} {
		if got := CommandOrImageName(image, []string{"--model", "x"}); strings.Join(got, " ") != want {
			t.Errorf("%s is named %s, want %s", image, got, want)
		}
	}
	if got := CommandOrImageName("python", []string{"train"}); got[0] != "train" {
		t.Errorf("a command is named %s", got)
	}
}
