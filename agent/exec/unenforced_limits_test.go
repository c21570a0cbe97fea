package exec

import (
	"strings"
	"testing"
)

func TestSandboxWarningsNameMissingFeatures(t *testing.T) {
	all := SandboxFeatures{Files: true, Processes: true, Signals: true, AbstractSockets: true, SystemCalls: true, Devices: true}
	if got := all.warnings(); len(got) > 0 {
		t.Errorf("warnings() for a host with all features = %q, want none", got)
	}
	for want, remove := range map[string]func(*SandboxFeatures){
		"cannot create mount namespaces": func(f *SandboxFeatures) { f.Files = false },
		"signal and trace each other":    func(f *SandboxFeatures) { f.Processes, f.Signals = false, false },
		"can signal each other":          func(f *SandboxFeatures) { f.Signals = false },
		"abstract Unix sockets":          func(f *SandboxFeatures) { f.AbstractSockets = false },
		"seccomp":                        func(f *SandboxFeatures) { f.SystemCalls = false },
		"device file":                    func(f *SandboxFeatures) { f.Devices = false },
	} {
		f := all
		remove(&f)
		if got := f.warnings(); len(got) != 1 || !strings.Contains(got[0], want) {
			t.Errorf("warnings() of %+v = %q, want one with %q", f, got, want)
		}
	}
}
