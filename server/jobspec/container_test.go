package jobspec

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestContainerMountsAreParsedAndValidated(t *testing.T) {
	for _, c := range []struct{ text, wantError string }{ // Each mount belongs to a role that has an image.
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
				t.Errorf("formatMount(parseMount(%q)) = %q, want the original text", c.text, formatMount(m))
			}
			for _, e := range validateContainer(&pb.RoleSpec{Image: "python", Mounts: []*pb.MountSpec{m}}) {
				err = e
			}
		}
		if c.wantError == "" && err != nil || c.wantError != "" && (err == nil || !strings.Contains(err.Error(), c.wantError)) {
			t.Errorf("parsing and validating mount %q returned %v, want error text %q", c.text, err, c.wantError)
		}
	}
}

func TestJobWithoutImageCannotMountAtDifferentPath(t *testing.T) {
	for text, wantValid := range map[string]bool{"/data": true, "/data:/data:ro": true, "/data:/other": false, "data:/data": false} {
		m, err := parseMount(text)
		if err != nil {
			t.Fatal(err)
		}
		if found := validateContainer(&pb.RoleSpec{Command: []string{"x"}, Mounts: []*pb.MountSpec{m}}); (len(found) == 0) != wantValid {
			t.Errorf("validateContainer() for mount %s without an image = %v, want valid = %v", text, found, wantValid)
		}
	}
	sameTarget := []*pb.MountSpec{{Source: "/a", Target: "/data"}, {Source: "/b", Target: "/data/"}}
	if found := validateContainer(&pb.RoleSpec{Image: "x", Mounts: sameTarget}); len(found) != 1 || !strings.Contains(found[0].Error(), "mounts[0] already uses the target path /data") {
		t.Errorf("validateContainer() with two mounts at one path = %v, want one error about the duplicate target", found)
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
			t.Errorf("normalizeContainerArgs() produced command %q, arguments %q and errors %v, want the values of case %+v", r.Command, r.Args, validateContainer(r), c)
		}
	}
}

func TestImageReferencesAreValidated(t *testing.T) {
	for image, wantError := range map[string]string{
		"python:3.12": "", "/shared/images/train.sif": "", "/shared/My Images/train 1.sif": "", "Python": `invalid image reference "Python"`,
		"/shared/../etc/x.sif": `invalid image file path "/shared/../etc/x.sif"`, "/": `invalid image file path "/"`, "/a\nb": "invalid image file path", "/a\x00.sif": "invalid image file path",
	} {
		found := validateContainer(&pb.RoleSpec{Image: image})
		if wantError == "" && len(found) > 0 || wantError != "" && (len(found) != 1 || !strings.Contains(found[0].Error(), wantError)) {
			t.Errorf("validateContainer() for image %q = %v, want error text %q", image, found, wantError)
		}
	}
}

func TestDefaultJobNameComesFromCommandOrImage(t *testing.T) {
	for image, want := range map[string]string{"": "--model x", "python": "python", "nvcr.io/nvidia/pytorch:24.01-py3": "pytorch", "localhost:5000/a/b@sha256:12": "b", "x:1@sha256:12": "x", "/shared/train.v2.sif": "train.v2"} {
		if got := CommandOrImageName(image, []string{"--model", "x"}); strings.Join(got, " ") != want {
			t.Errorf("CommandOrImageName(%q) = %s, want %s", image, got, want)
		}
	}
	if got := CommandOrImageName("python", []string{"train"}); got[0] != "train" {
		t.Errorf("CommandOrImageName() with a command = %s, want [train]", got)
	}
}
