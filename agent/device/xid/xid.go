package xid

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile"
	"llmos/proto/util/textfile/open"
)

// Action is the response to an XID error. Higher values are more severe.
type Action int

// The actions, with their effect on the device's tasks, the device and the node. A stopped task is
// restarted without using up a retry, except for ActionStopTask. A drained device or node takes no
// new tasks until the host reboots or an operator marks it as repaired.
const (
	ActionIgnore      Action = iota // do nothing; any resulting failure is the task's own
	ActionStopTask                  // if the device has only one task, stop that task and count the failure as the task's own
	ActionRestartTask               // stop the tasks; the device stays available
	ActionDrainDevice               // drain the device; running tasks continue
	ActionNeedsReset                // stop the tasks and drain the device until it is reset
	ActionDrainNode                 // stop the device's tasks and drain the node; other tasks continue
)

var actionNames = []string{"ignore", "stop task", "restart task", "drain device", "needs reset", "drain node"}

// String returns the action's name, as used in overrides.
func (a Action) String() string {
	if a < 0 || int(a) >= len(actionNames) {
		return fmt.Sprintf("action %d", int(a))
	}
	return actionNames[a]
}

// StopsTasks reports whether the action stops the tasks on the device.
func (a Action) StopsTasks() bool {
	return a == ActionStopTask || a == ActionRestartTask || a == ActionNeedsReset || a == ActionDrainNode
}

// RequiresRepair reports whether the action takes the device out of service until the device is
// repaired.
func (a Action) RequiresRepair() bool { return a >= ActionDrainDevice }

// Entry describes one XID error of the NVIDIA driver and the action for that error.
type Entry struct {
	Code       uint32
	Meaning    string // short description; not NVIDIA's wording
	Advice     string // NVIDIA's recommendation in one or two words; see xids.txt
	Action     Action
	Rationale  string // why Action differs from Advice; empty if Action follows Advice
	Overridden bool   // an operator set Action
}

// String returns the error's code and meaning.
func (e Entry) String() string { return fmt.Sprintf("XID %d (%s)", e.Code, e.Meaning) }

// Table maps XID errors to actions. A Table is immutable. The zero value has the built-in actions.
type Table struct {
	overrides map[uint32]Action
	unknown   *Action // action for codes that have no entry; nil means unknownAction
}

const (
	unknownMeaning       = "unknown XID code"
	unknownAction        = ActionDrainDevice
	unknownKeyword       = "unknown"
	maxOverrideFileBytes = 64 << 10
	maxCode              = 100_000
	overrideHint         = "use CODE=ACTION, such as 79=drain node; the actions are ignore, stop task, restart task, drain device, needs reset and drain node"
	inlineSeparator      = ","
)

// Lookup returns the entry for code, with any override applied. An unknown code gets the
// DefaultAction.
func (t Table) Lookup(code uint32) Entry {
	x := Entry{Code: code, Meaning: unknownMeaning, Action: unknownAction}
	i, known := slices.BinarySearchFunc(builtinEntries(), code, func(x Entry, code uint32) int { return cmp.Compare(x.Code, code) })
	if known {
		x = builtinEntries()[i]
	} else if t.unknown != nil {
		x.Action, x.Overridden = *t.unknown, true
	}
	if a, changed := t.overrides[code]; changed {
		x.Action, x.Overridden = a, true
	}
	return x
}

// Entries returns the built-in entries and the entries that overrides added, sorted by code.
func (t Table) Entries() []Entry {
	rows := make([]Entry, 0, len(builtinEntries())+len(t.overrides))
	for _, x := range builtinEntries() {
		rows = append(rows, t.Lookup(x.Code))
	}
	for code := range t.overrides {
		if x := t.Lookup(code); x.Meaning == unknownMeaning {
			rows = append(rows, x)
		}
	}
	slices.SortFunc(rows, func(a, b Entry) int { return cmp.Compare(a.Code, b.Code) })
	return rows
}

// DefaultAction returns the action for codes that have no entry.
func (t Table) DefaultAction() Action {
	if t.unknown != nil {
		return *t.unknown
	}
	return unknownAction
}

// ParseOverrides returns the built-in table with an operator's overrides applied. spec is either a
// comma-separated list of CODE=ACTION pairs or the path of a file. The file has one override per
// line, as CODE=ACTION or as YAML (CODE: ACTION), and "#" starts a comment. The code "unknown" sets
// the action for all codes without an entry. An empty spec yields the built-in table. The error is
// a fault.Error, with the line number for an error in a file.
func ParseOverrides(ctx context.Context, spec string) (Table, error) {
	spec = strings.TrimSpace(spec)
	if spec == "" {
		return Table{}, nil
	}
	if !strings.ContainsAny(spec, "=\n") {
		text, err := open.ReadFile(ctx, spec, maxOverrideFileBytes)
		if err == nil {
			text, err = textfile.NormalizeYAML(text)
		}
		var faultErr *fault.Error
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return Table{}, overrideError(0, "the file %q does not exist", spec)
		case errors.As(err, &faultErr) && faultErr.Fault.Line > 0:
			f := faultErr.Fault
			return Table{}, fault.New(f.Kind, "%s:%d: %s", spec, f.Line, f.Message).At("xid-actions", int(f.Line)).Hint("%s", f.Hint)
		case faultErr != nil:
			return Table{}, overrideError(0, "%s: %s", spec, faultErr.Fault.Message)
		case err != nil:
			return Table{}, overrideError(0, "cannot read the XID actions: %w", err)
		}
		return parseOverrideLines(strings.Split(string(text), "\n"), spec)
	}
	return parseOverrideLines(strings.Split(spec, inlineSeparator), "")
}

// parseOverrideLines parses one override per element of lines. file is the path for error messages,
// or empty for an inline list.
func parseOverrideLines(lines []string, file string) (Table, error) {
	t := Table{overrides: map[uint32]Action{}}
	for i, line := range lines {
		bad := func(format string, args ...any) error {
			if file == "" {
				return overrideError(0, format, args...)
			}
			return overrideError(i+1, "%s:%d: %w", file, i+1, fmt.Errorf(format, args...))
		}
		line, _, _ = strings.Cut(line, "#")
		line = strings.TrimSpace(line)
		if line == "" || line == "---" {
			continue
		}
		cut := strings.IndexAny(line, "=:")
		if cut < 0 {
			return Table{}, bad("the XID rule %.60q has no action", line)
		}
		code, word := strings.TrimSpace(line[:cut]), strings.Trim(strings.TrimSpace(line[cut+1:]), `"'`)
		action, known := parseAction(word)
		if !known {
			return Table{}, bad("unknown XID action %.60q", word)
		}
		if strings.EqualFold(code, unknownKeyword) {
			t.unknown = &action
			continue
		}
		n, err := strconv.ParseUint(code, 10, 32)
		if err != nil || n == 0 || n > maxCode {
			return Table{}, bad("invalid XID code %.60q", code)
		}
		if _, duplicate := t.overrides[uint32(n)]; duplicate {
			return Table{}, bad("XID %d is listed twice", n)
		}
		t.overrides[uint32(n)] = action
	}
	return t, nil
}

// parseAction parses an action name, ignoring case. Hyphens and underscores are accepted in place
// of spaces.
func parseAction(word string) (Action, bool) {
	word = strings.Join(strings.FieldsFunc(strings.ToLower(word), func(r rune) bool { return r == ' ' || r == '-' || r == '_' }), " ")
	i := slices.Index(actionNames, word)
	return Action(i), i >= 0
}

func overrideError(line int, format string, args ...any) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...).At("xid-actions", line).Hint("%s", overrideHint)
}
