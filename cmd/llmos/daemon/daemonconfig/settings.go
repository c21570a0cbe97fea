// Package daemonconfig resolves the flags of a server or an agent. The order of precedence is the command line, the
// environment, the settings file and the default. The package parses and formats the settings file but performs no I/O.
// Package daemonutil locates and writes the file.
package daemonconfig

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Keys of the pflag annotations that this package sets.
const (
	envVarAnnotation    = "env"   // the flag's environment variable
	sourceAnnotation    = "from"  // origin of a value that is not from the command line
	transientAnnotation = "start" // allowed in a settings file, but never saved
	actionAnnotation    = "verb"  // not allowed in a settings file
	pathAnnotation      = "path"  // the value is a path
)

func annotateFlags(flags *pflag.FlagSet, kind, value string, names ...string) {
	for _, name := range names {
		f := flags.Lookup(name)
		if f.Annotations == nil {
			f.Annotations = map[string][]string{}
		}
		f.Annotations[kind] = []string{value}
	}
}

func flagAnnotation(f *pflag.Flag, kind string) string { return strings.Join(f.Annotations[kind], "") }

// BindEnv makes an environment variable the default of a flag, and mentions the variable in the
// flag's help.
func BindEnv(flags *pflag.FlagSet, name, envVar string) {
	flags.Lookup(name).Usage += " [env: " + envVar + "]"
	annotateFlags(flags, envVarAnnotation, envVar, name)
}

// MarkTransient marks flags that apply to a single start and are never saved.
func MarkTransient(flags *pflag.FlagSet, names ...string) {
	annotateFlags(flags, transientAnnotation, "yes", names...)
}

// MarkActionFlags marks flags that request an action, such as --check. A settings file cannot
// contain these flags.
func MarkActionFlags(flags *pflag.FlagSet, names ...string) {
	annotateFlags(flags, actionAnnotation, "yes", names...)
}

// MarkPathFlags marks flags whose values are paths. The paths are saved in absolute form, so that
// they do not depend on the working directory.
func MarkPathFlags(flags *pflag.FlagSet, names ...string) {
	annotateFlags(flags, pathAnnotation, "yes", names...)
}

// IsOnCommandLine reports whether the value of f came from the command line.
func IsOnCommandLine(f *pflag.Flag) bool {
	return f.Changed && flagAnnotation(f, sourceAnnotation) == ""
}

// Overrides reports whether the value of f has a source of higher precedence than the value of
// other. Both flags must be set.
func Overrides(f, other *pflag.Flag) bool {
	fromEnv := func(f *pflag.Flag) bool { return strings.HasPrefix(flagAnnotation(f, sourceAnnotation), "$") }
	return !IsOnCommandLine(other) && (IsOnCommandLine(f) || fromEnv(f) && !fromEnv(other))
}

// ApplyEnv fills in unset flags from their environment variables. command is used in error
// messages.
func ApplyEnv(flags *pflag.FlagSet, command string, getenv func(string) (string, bool)) error {
	var failed error
	flags.VisitAll(func(f *pflag.Flag) {
		envVar := flagAnnotation(f, envVarAnnotation)
		if f.Changed || envVar == "" || failed != nil {
			return
		}
		value, set := getenv(envVar)
		if !set || value == "" {
			return
		}
		if err := flags.Set(f.Name, value); err != nil {
			failed = invalidInputf("the environment variable %s has the invalid value %q: %w", envVar, value, err).
				Hint("correct or unset the variable, which sets the default for --%s in %s", f.Name, command)
			return
		}
		annotateFlags(flags, sourceAnnotation, "$"+envVar, f.Name)
	})
	return failed
}

// AdoptEnv makes the settings from environment variables count as command-line flags, so that they
// can be saved. One-time flags are not affected.
func AdoptEnv(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		if strings.HasPrefix(flagAnnotation(f, sourceAnnotation), "$") && flagAnnotation(f, transientAnnotation) == "" && flagAnnotation(f, actionAnnotation) == "" {
			delete(f.Annotations, sourceAnnotation)
		}
	})
}

// Entry is one setting in a settings file.
type Entry struct {
	Name   string
	Values []string // more than one only for a repeatable flag
	Line   int      // 1-based; 0 if the entry is not from a file
}

// ApplyFileEntries sets flags from the entries of a file. It skips flags that were set by the
// command line or the environment.
func ApplyFileEntries(flags *pflag.FlagSet, file string, entries []Entry) error {
	for _, e := range entries {
		f := flags.Lookup(e.Name)
		if f.Changed {
			continue
		}
		if err := setFlagValues(f, e.Values); err != nil && f.Value.Type() == "bool" {
			return errorAtLine(file, e.Line, "the setting %s must be true or false, not %q", e.Name, e.JoinedValues())
		} else if err != nil {
			return errorAtLine(file, e.Line, "the setting %s has the invalid value %q: %w", e.Name, e.JoinedValues(), err)
		}
		f.Changed = true
		annotateFlags(flags, sourceAnnotation, fmt.Sprintf("%s:%d", file, e.Line), e.Name)
	}
	return nil
}

func setFlagValues(f *pflag.Flag, texts []string) error {
	if list, ok := f.Value.(pflag.SliceValue); ok {
		return list.Replace(texts)
	}
	return f.Value.Set(texts[0])
}

func invalidInputf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

func errorAtLine(file string, line int, format string, args ...any) *fault.Error {
	return invalidInputf(format, args...).At(fmt.Sprintf("%s:%d", file, line), 0)
}

// flagValueSource returns the origin of a flag's value: "default", "--name", "$VARIABLE" or
// "FILE:LINE".
func flagValueSource(f *pflag.Flag) string {
	switch {
	case !f.Changed:
		return "default"
	case flagAnnotation(f, sourceAnnotation) != "":
		return flagAnnotation(f, sourceAnnotation)
	}
	return "--" + f.Name
}

// isPersistableFlag reports whether f was set on the command line and may be saved.
func isPersistableFlag(f *pflag.Flag) bool {
	return IsOnCommandLine(f) && flagAnnotation(f, transientAnnotation) == "" && flagAnnotation(f, actionAnnotation) == "" && f.Name != "help"
}

// PersistableEntries returns the command-line flags that may be saved, sorted by name. absolute
// converts the values of path flags, and must accept values that are not paths, such as "none".
func PersistableEntries(flags *pflag.FlagSet, absolute func(string) string) (out []Entry) {
	flags.VisitAll(func(f *pflag.Flag) {
		if !isPersistableFlag(f) {
			return
		}
		e := Entry{Name: f.Name, Values: flagValues(f)}
		if flagAnnotation(f, pathAnnotation) != "" {
			for i, text := range e.Values {
				e.Values[i] = absolute(text)
			}
		}
		out = append(out, e)
	})
	return out
}

// ExplicitFlagArgs returns the flags that were set on the command line as --name=value arguments.
// The flags named in except are omitted.
func ExplicitFlagArgs(flags *pflag.FlagSet, except ...string) (out []string) {
	flags.VisitAll(func(f *pflag.Flag) {
		if IsOnCommandLine(f) && !slices.Contains(except, f.Name) && f.Name != "help" {
			for _, text := range flagValues(f) {
				out = append(out, "--"+f.Name+"="+text)
			}
		}
	})
	return out
}

func flagValues(f *pflag.Flag) []string {
	if list, ok := f.Value.(pflag.SliceValue); ok {
		return slices.Clone(list.GetSlice())
	}
	return []string{f.Value.String()}
}

// JoinedValues returns the entry's values as a comma-separated list.
func (e Entry) JoinedValues() string { return strings.Join(e.Values, ", ") }

// MergeEntries returns the union of both lists, sorted by name. An entry in newer replaces an entry
// of the same name.
func MergeEntries(entries, newer []Entry) []Entry {
	out := slices.Clone(entries)
	for _, e := range newer {
		i := slices.IndexFunc(out, func(o Entry) bool { return o.Name == e.Name })
		if i < 0 {
			out = append(out, e)
			continue
		}
		out[i] = e
	}
	slices.SortFunc(out, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// DescribeChanges describes the settings in given that are missing from entries or differ. It
// returns "" if there are no differences.
func DescribeChanges(entries, given []Entry) string {
	var out []string
	for _, e := range given {
		i := slices.IndexFunc(entries, func(o Entry) bool { return o.Name == e.Name })
		switch {
		case i < 0:
			out = append(out, fmt.Sprintf("%s=%s", e.Name, e.JoinedValues()))
		case !slices.Equal(entries[i].Values, e.Values):
			out = append(out, fmt.Sprintf("%s=%s (settings file: %s)", e.Name, e.JoinedValues(), entries[i].JoinedValues()))
		}
	}
	return strings.Join(out, "; ")
}

// EffectiveSetting is a flag's current value and the origin of that value.
type EffectiveSetting struct{ Name, Value, Source string }

// ListEffective returns all settings, sorted by name. The value of the join token is hidden.
func ListEffective(flags *pflag.FlagSet) (out []EffectiveSetting) {
	flags.VisitAll(func(f *pflag.Flag) {
		if flagAnnotation(f, actionAnnotation) != "" || f.Name == "help" {
			return
		}
		value := strings.Join(flagValues(f), ", ")
		if f.Name == "token" && value != "" {
			value = "(hidden)"
		}
		out = append(out, EffectiveSetting{f.Name, value, flagValueSource(f)})
	})
	return out
}

// AddErrorLocation adds the file and line to err if the field of err names a flag whose value came
// from a settings file.
func AddErrorLocation(flags *pflag.FlagSet, err error) error {
	if err == nil {
		return nil
	}
	found := fault.From(err)
	f := flags.Lookup(strings.TrimPrefix(found.Fault.Field, "--"))
	if f == nil {
		return err
	}
	source := flagAnnotation(f, sourceAnnotation)
	if source == "" || strings.HasPrefix(source, "$") {
		return err
	}
	return found.At(source+": "+f.Name, 0)
}
