package ray

import (
	"os"
	"path/filepath"
	"testing"
)

func TestObjectStoreIsPartOfTaskMemory(t *testing.T) {
	for _, c := range []struct {
		share                      string
		memory, sharedMemory, want int64
		wantErr                    string
	}{
		{memory: 10e9, want: 3e9},
		{share: "0.5", memory: 10e9, want: 5e9},
		{memory: 100 << 20, want: 75 << 20},
		{memory: 100e9, sharedMemory: 20e9, want: 19e9},
		{memory: 100e9, sharedMemory: 64 << 20, want: 10e9},
		{memory: 2000e9, sharedMemory: 1000e9, want: 200e9},
		{memory: 64 << 20, wantErr: "the task has 64 MiB of memory, which is too little for Ray; request at least 2Gi"},
		{share: "50%", memory: 10e9, wantErr: `RAY_DEFAULT_OBJECT_STORE_MEMORY_PROPORTION is "50%"; set it to a number between 0 and 1, such as 0.5`},
	} {
		t.Setenv(storeShareEnvVar, c.share)
		got, err := objectStoreBytes(c.memory, c.sharedMemory)
		if got != c.want || err == nil && c.wantErr != "" || err != nil && err.Error() != c.wantErr {
			t.Errorf("case %+v: objectStoreBytes() = %d, %v", c, got, err)
		}
	}
}

func TestRayBesideProgramOverridesPath(t *testing.T) {
	inPath, beside := t.TempDir(), t.TempDir()
	for _, dir := range []string{inPath, beside} {
		must(0, os.WriteFile(filepath.Join(dir, "ray"), nil, 0o700))
	}
	t.Setenv("PATH", inPath)
	for program, dir := range map[string]string{"python": inPath, "/nowhere/python": inPath, beside + "/python": beside} {
		if got, err := findRay(program); got != dir+"/ray" {
			t.Errorf("findRay(%q) = %q, %v, want %q", program, got, err, dir+"/ray")
		}
	}
}
