package setup

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/proto/fault"
)

// This file finds the problems that prevent a setup.

// maxClockOffset is the offset above which `llmos status` also warns.
const maxClockOffset = 30 * time.Second

// Problem is an error on one host.
type Problem struct {
	Host string
	Err  error
}

// Problems is the error of a run that stopped before it changed any host.
type Problems []Problem

func (p Problems) Error() string {
	var lines []string
	for _, problem := range p {
		lines = append(lines, problem.Host+": "+problem.Err.Error())
	}
	return strings.Join(lines, "\n")
}

// checkHost returns the reasons why h cannot run the binary for its architecture.
func checkHost(h *Host, binaries []Binary) (errs []error) {
	if h.Err != nil {
		return []error{h.Err}
	}
	if h.os != "linux" {
		return []error{invalidf("the host runs %s, but servers and agents need Linux", h.os).Hint("remove the host from the list")}
	}
	if !h.systemd {
		errs = append(errs, invalidf("the host does not run systemd").Hint("run llmos server or llmos agent under the host's own process supervisor"))
	}
	if len(h.missing) > 0 {
		errs = append(errs, invalidf("the host lacks these programs: %s", strings.Join(h.missing, ", ")).Hint("install the packages that contain them"))
	}
	switch b := binaryFor(binaries, h.arch); {
	case h.arch != "amd64" && h.arch != "arm64":
		errs = append(errs, invalidf("the host's architecture is %s, but llmos runs only on amd64 and arm64", h.arch).Hint("remove the host from the list"))
	case b == nil:
		errs = append(errs, invalidf("the host's architecture is %s, and there is no llmos binary for linux/%s", h.arch, h.arch).
			Hint("set --binary to a binary or a release archive for linux/%s, or to a release directory", h.arch))
	case h.server.binaryPath != "" && h.agent.binaryPath != "" && h.server.binaryPath != h.agent.binaryPath:
		errs = append(errs, conflictf("the server's unit runs %s, but the agent's unit runs %s", h.server.binaryPath, h.agent.binaryPath).Hint("change the units to use one binary"))
	case h.binaryPath != installPath && h.binarySum != b.sum:
		errs = append(errs, conflictf("llmos %s is installed in %s and differs from the binary to install; setup does not replace the files of a package", h.binaryVersion, h.binaryPath).
			Hint("install the package of the same release on the host, and run this command again to restart the daemons in order"))
	}
	return errs
}

// findCluster returns the ID of the cluster that the hosts belong to, or "" if there is none.
func findCluster(hosts []*Host) (id string, problems Problems) {
	var first *Host
	for _, h := range hosts {
		for _, kind := range []string{server, agent} {
			switch other := h.daemon(kind).clusterID; {
			case other == "" || other == id:
			case id == "":
				id, first = other, h
			default:
				problems = append(problems, Problem{h.Name, conflictf("the %s's data directory belongs to cluster %s, but %s belongs to cluster %s", kind, other, first.Name, id).
					Hint("list the hosts of only one cluster; to reuse a host, run llmos service uninstall %s there and move the data directory away", kind)})
			}
		}
	}
	return id, problems
}

// clockWarnings names the hosts whose clock differs from the median clock.
func clockWarnings(hosts []*Host) (warnings []string) {
	sorted := slices.SortedFunc(slices.Values(hosts), func(a, b *Host) int { return cmp.Compare(a.clockOffset, b.clockOffset) })
	median := sorted[len(sorted)/2]
	for _, h := range hosts {
		if offset := (h.clockOffset - median.clockOffset).Abs(); offset > maxClockOffset {
			warnings = append(warnings, fmt.Sprintf("the clocks of %s and %s differ by %s; synchronize the clocks with NTP", h.Name, median.Name, offset.Round(time.Second)))
		}
	}
	return warnings
}

// reservedSettings are the daemon flags that setup sets, or that cannot be the same on all hosts.
var reservedSettings = []string{"advertise", "bootstrap", "check", "config", "help", "join", "listen", "name", "save", "token", "token-file", "user"}

// SettingFlags converts settings of the form NAME=VALUE to flags of a daemon.
func SettingFlags(settings []string) (flags []string, err error) {
	for _, setting := range settings {
		setting = strings.TrimPrefix(setting, "--")
		name, _, ok := strings.Cut(setting, "=")
		if slices.Contains(reservedSettings, name) {
			return nil, invalidf("the setting %s is reserved for llmos setup", name).Hint("use --network for addresses, and --task-user for the user of tasks")
		}
		if !ok || name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz-") != "" {
			return nil, invalidf("invalid setting %s", fault.Quoted(setting)).Hint("use NAME=VALUE with the name of a flag, such as log-level=debug")
		}
		flags = append(flags, "--"+setting)
	}
	return flags, nil
}
