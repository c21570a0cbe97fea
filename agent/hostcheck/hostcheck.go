package hostcheck

import (
	"cmp"
	"fmt"
	"slices"
)

// Severity is the outcome of one check.
type Severity string

// Severities, from best to worst.
const (
	OK      Severity = "ok"
	Warning Severity = "warning" // jobs can run, but with reduced performance, capacity or isolation
	Failure Severity = "fault"   // jobs cannot run, or cannot use the host's hardware
)

// Finding is the result of one check.
type Finding struct {
	Name     string   `json:"name"`
	Severity Severity `json:"state"`
	Message  string   `json:"message"`          // one sentence
	Remedy   string   `json:"remedy,omitempty"` // how to fix the problem, as a command if possible; empty if nothing is wrong
}

// AgentSettings is the agent configuration that the host is checked against.
type AgentSettings struct {
	DataDir                 string
	Listen                  string // the agent's host:port
	PortMin, PortMax        int    // port range for tasks, inclusive
	User                    string // default user for tasks; empty means the agent's user
	RuntimeSocket           string // socket of the container runtime; empty means the default paths
	Join                    []string
	NoDevices               bool   // device discovery is disabled or devices are simulated
	NoLandlock              bool   // the task sandbox is disabled
	NoImageSandbox          bool   // all images need a container runtime
	ConfigError, ConfigHint string // error in the agent's configuration and its remedy; empty if valid
}

// findings accumulates the results of the checks.
type findings []Finding

func (f *findings) addOK(name, format string, args ...any) {
	*f = append(*f, Finding{Name: name, Severity: OK, Message: fmt.Sprintf(format, args...)})
}

func (f *findings) addWarning(name, remedy, format string, args ...any) {
	*f = append(*f, Finding{Name: name, Severity: Warning, Message: fmt.Sprintf(format, args...), Remedy: remedy})
}

func (f *findings) addFailure(name, remedy, format string, args ...any) {
	*f = append(*f, Finding{Name: name, Severity: Failure, Message: fmt.Sprintf(format, args...), Remedy: remedy})
}

// Evaluate runs all checks for an agent with settings s on a host with facts r. The findings are
// sorted with the most severe last, where they are most visible in a terminal.
func Evaluate(s AgentSettings, r Facts) []Finding {
	var f findings
	if s.ConfigError != "" {
		f.addFailure("configuration", s.ConfigHint, "%s", s.ConfigError)
	}
	if s.NoDevices {
		f.addOK("devices", "not checked, because --devices specifies the devices")
	} else {
		f.checkNVIDIA(r)
		f.checkAMD(s, r)
		if len(r.NVIDIA.GPUs)+len(r.AMD.GPUs) == 0 {
			f.addOK("devices", "no NVIDIA or AMD GPU was found on the PCI bus; the host can run only jobs that need no GPU")
		}
	}
	f.checkInfiniBand(r)
	f.checkACS(r.ACS)
	f.checkContainers(s, r)
	f.checkDirectories(s, r)
	f.checkKernel(r)
	f.checkIsolation(s, r)
	f.checkSystemSettings(s, r)
	f.checkPorts(s, r)
	f.checkTaskNetwork(r.Network)
	f.checkTrial(r)
	slices.SortStableFunc(f, func(a, b Finding) int { return cmp.Compare(a.Severity.rank(), b.Severity.rank()) })
	return f
}

func (s Severity) rank() int { return slices.Index([]Severity{OK, Warning, Failure}, s) }

// IsReady reports whether list contains no Failure.
func IsReady(list []Finding) bool {
	return !slices.ContainsFunc(list, func(f Finding) bool { return f.Severity == Failure })
}
