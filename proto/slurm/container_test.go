package slurm

import (
	"slices"
	"strings"
	"testing"
)

func TestContainerImagesAndMounts(t *testing.T) {
	for image, want := range map[string]string{
		"registry.test#team/torch:1":     "registry.test/team/torch:1",
		"docker://ann@registry.test:5#x": "registry.test:5/x",
		"torch@sha256:12":                "torch@sha256:12",
		"images/a.squashfs":              "/work/images/a.squashfs",
		"./a#b.sqsh":                     "/work/a#b.sqsh",
	} {
		c, err := ParseContainer(Values{"container-image": image, "container-mounts": "/old:/code,/data,.:/code:ro+rprivate,"}, "/work")
		mounts := []Mount{{"/data", "/data", false}, {"/work", "/code", true}}
		if err != nil || c.Image != want || !slices.Equal(c.Mounts, mounts) {
			t.Errorf("ParseContainer(%q) = %+v, %v; want the image %s and the mounts %v", image, c, err, want, mounts)
		}
	}
}

func TestImageVariablesOverrideHostUnlessNamed(t *testing.T) {
	c := &Container{HostEnv: []string{"B", "D"}}
	got := c.Env(Env{"A": "host", "B": "host", "C": "host", "LANG": "de"}, Env{"A": "image", "B": "image", "D": "image"})
	if want := "A=image B=host C=host D=image"; strings.Join(got.Entries(), " ") != want {
		t.Errorf("Env() = %v, want %s", got, want)
	}
}
