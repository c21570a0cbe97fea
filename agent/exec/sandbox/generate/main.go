// Command generate regenerates list.txt in package sandbox. The file lists the system calls that
// Docker's default seccomp profile allows, with the number for each architecture. The profile comes
// from Docker's Go module, and the numbers come from golang.org/x/sys.
//
// The command also writes docker_profile.json, which is Docker's profile with one more rule.
//
// To use a newer profile, change the version in profileModule and run `go generate` in package
// sandbox.
package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const profileModule = "github.com/moby/profiles/seccomp@v0.3.0"

// architectures lists the GOARCH value for each number column of list.txt.
var architectures = []string{"amd64", "386", "arm64"}

// grantedCapabilities lists the default Docker capabilities that affect which profile rules apply.
var grantedCapabilities = []string{"CAP_SYS_CHROOT"}

// syscallAliases maps system call names in the profile to the names that x/sys uses on some
// architectures.
var syscallAliases = map[string]string{"newfstatat": "fstatat"}

// rankSyscalls are the system calls for NUMA placement and for sharing memory between ranks.
const rankSyscalls = "get_mempolicy mbind move_pages pidfd_getfd set_mempolicy set_mempolicy_home_node"

// extraSyscallGroups lists the system calls that package sandbox allows in addition to Docker's
// profile.
var extraSyscallGroups = []struct{ title, names string }{
	{"ranks", rankSyscalls},
	{"spaces", "clone clone3 fsconfig fsmount fsopen fspick keyctl mount mount_setattr move_mount open_tree pivot_root setdomainname sethostname setns umount umount2 unshare"},
}

type profileRule struct {
	Names  []string
	Action string
	Args   []struct {
		Index int
		Value uint64
		Op    string
	}
	Includes, Excludes struct{ Caps, Arches []string }
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "gen:", err)
		os.Exit(1)
	}
}

func run() error {
	profile, err := downloadProfile()
	if err != nil {
		return err
	}
	if err := writeDockerProfile(profile); err != nil {
		return err
	}
	rules, err := defaultAllowRules(profile)
	if err != nil {
		return err
	}
	numbers := map[string]map[string]string{}
	for _, arch := range architectures {
		if numbers[arch], err = readSyscallNumbers(arch); err != nil {
			return err
		}
	}
	var out bytes.Buffer
	fmt.Fprintf(&out, "# What Docker's default profile allows (%s, Apache License 2.0), with numbers for %s. Written by gen.\n", profileModule, strings.Join(architectures, ", "))
	fmt.Fprintln(&out, "[docker]")
	conditions := map[string]string{}
	for _, r := range rules {
		for _, name := range r.Names {
			conditions[name] = mergeCondition(conditions[name], r)
		}
	}
	// Tasks share the host's process IDs, and a CPU limit would kill another job's process.
	conditions["prlimit64"] = "0=0"
	writeSyscallLines(&out, conditions, numbers)
	for _, g := range extraSyscallGroups {
		fmt.Fprintf(&out, "[%s]\n", g.title)
		names := map[string]string{}
		for _, name := range strings.Fields(g.names) {
			names[name] = ""
		}
		writeSyscallLines(&out, names, numbers)
	}
	return os.WriteFile("list.txt", out.Bytes(), 0o644)
}

// downloadProfile returns Docker's default profile.
func downloadProfile() ([]byte, error) {
	output, err := exec.Command("go", "mod", "download", "-json", profileModule).Output()
	if err != nil {
		return nil, fmt.Errorf("fetch %s: %w", profileModule, err)
	}
	var module struct{ Dir string }
	if err := json.Unmarshal(output, &module); err != nil {
		return nil, err
	}
	return os.ReadFile(filepath.Join(module.Dir, "default.json"))
}

// writeDockerProfile writes profile with an additional rule that allows rankSyscalls.
func writeDockerProfile(profile []byte) error {
	var fields map[string]any
	if err := json.Unmarshal(profile, &fields); err != nil {
		return err
	}
	rules, _ := fields["syscalls"].([]any)
	fields["syscalls"] = append(rules, map[string]any{"names": strings.Fields(rankSyscalls), "action": "SCMP_ACT_ALLOW",
		"comment": "llmos added this rule to the default profile of " + profileModule + " (Apache License 2.0)"})
	text, err := json.Marshal(fields)
	if err != nil {
		return err
	}
	return os.WriteFile("docker_profile.json", append(text, '\n'), 0o644)
}

// defaultAllowRules returns the allow rules of profile that apply to a container with default
// capabilities on the supported architectures.
func defaultAllowRules(profile []byte) (rules []profileRule, err error) {
	var list struct{ Syscalls []profileRule }
	if err := json.Unmarshal(profile, &list); err != nil {
		return nil, err
	}
	for _, r := range list.Syscalls {
		lacks := slices.ContainsFunc(r.Includes.Caps, func(c string) bool { return !slices.Contains(grantedCapabilities, c) })
		elsewhere := len(r.Includes.Arches) > 0 && !slices.ContainsFunc(r.Includes.Arches, func(a string) bool { return slices.Contains(architectures, a) })
		if r.Action == "SCMP_ACT_ALLOW" && !lacks && !elsewhere {
			rules = append(rules, r)
		}
	}
	return rules, nil
}

// mergeCondition combines the argument condition of r with before, the condition from earlier rules
// for the same system call. "0=1,2" requires argument 0 to be 1 or 2. "0&ff" requires argument 0 to
// have none of the bits 0xff set.
func mergeCondition(before string, r profileRule) string {
	if len(r.Args) == 0 {
		return ""
	}
	a := r.Args[0]
	switch a.Op {
	case "SCMP_CMP_MASKED_EQ":
		return fmt.Sprintf("%d&%x", a.Index, a.Value)
	case "SCMP_CMP_LT":
		for v := range a.Value {
			before = appendConditionValue(before, a.Index, v)
		}
		return before
	}
	return appendConditionValue(before, a.Index, a.Value)
}

func appendConditionValue(before string, index int, value uint64) string {
	if before == "" {
		return fmt.Sprintf("%d=%x", index, value)
	}
	return fmt.Sprintf("%s,%x", before, value)
}

var syscallConstPattern = regexp.MustCompile(`(?m)^\s+SYS_(\w+)\s+= (\d+)`)

// readSyscallNumbers returns the system call numbers of arch, keyed by name.
func readSyscallNumbers(arch string) (map[string]string, error) {
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "golang.org/x/sys").Output()
	if err != nil {
		return nil, fmt.Errorf("find golang.org/x/sys: %w", err)
	}
	text, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), "unix", "zsysnum_linux_"+arch+".go"))
	numbers := map[string]string{}
	for _, m := range syscallConstPattern.FindAllStringSubmatch(string(text), -1) {
		numbers[strings.ToLower(m[1])] = m[2]
	}
	return numbers, err
}

// writeSyscallLines writes one line per system call: the name, the number for each architecture,
// and the condition if any.
func writeSyscallLines(out *bytes.Buffer, conditions map[string]string, numbers map[string]map[string]string) {
	var lines []string
	for name, condition := range conditions {
		line, found := name, false
		for _, arch := range architectures {
			number := cmp.Or(numbers[arch][name], numbers[arch][syscallAliases[name]], "-")
			_, err := strconv.Atoi(number)
			line, found = line+" "+number, found || err == nil
		}
		if found {
			lines = append(lines, strings.TrimSpace(line+" "+condition))
		} else {
			fmt.Fprintln(os.Stderr, "no supported architecture has the system call", name)
		}
	}
	slices.Sort(lines)
	out.WriteString(strings.Join(lines, "\n") + "\n")
}
