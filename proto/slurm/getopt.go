package slurm

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Values holds options by long name. An option without an argument has the empty value.
type Values map[string]string

// Has reports whether any of the named options is set.
func (v Values) Has(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { _, ok := v[name]; return ok })
}

// List returns the comma-separated items of an option.
func (v Values) List(name string) []string {
	return strings.FieldsFunc(v[name], func(r rune) bool { return r == ',' })
}

// IsOn reports whether an option with an optional 0 or 1 is enabled.
func (v Values) IsOn(name string) bool { return v.Has(name) && v[name] != "0" }

// numberReader parses the numbers of several options and keeps the first error.
type numberReader struct {
	values Values
	err    error
}

func (r *numberReader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf(format, args...)
	}
}

// maxCount limits every count, so that products of counts cannot overflow.
const maxCount = 1 << 20

func (r *numberReader) parse(name, text string, least int) int {
	n, err := strconv.Atoi(text)
	if err != nil || n < least || n > maxCount {
		r.fail("invalid value %q for --%s: use a whole number of at least %d", r.values[name], name, least)
		return 0
	}
	return n
}

// count returns a positive option, or 0 if the option is not set.
func (r *numberReader) count(name string) int {
	if !r.values.Has(name) {
		return 0
	}
	return r.parse(name, r.values[name], 1)
}

// exclusiveOptions lists groups of options of which a submission has at most one.
var exclusiveOptions = [][]string{{"mem", "mem-per-cpu", "mem-per-gpu"}, {"requeue", "no-requeue"},
	{"container-mount-home", "no-container-mount-home"}, {"container-writable", "container-readonly"}}

// Merge combines layers of options, such as directives, variables and flags. A later layer wins.
func Merge(layers ...Values) Values {
	merged := Values{}
	for _, layer := range layers {
		for _, group := range exclusiveOptions {
			if layer.Has(group...) {
				for _, name := range group {
					delete(merged, name)
				}
			}
		}
		maps.Copy(merged, layer)
	}
	return merged
}

// A Setting is one occurrence of an option.
type Setting struct {
	*Option
	Value string
}

// Scan splits a command line as getopt_long does. The commands that run a program stop at the first
// operand. The other commands accept options anywhere.
func Scan(command Command, args []string) (settings []Setting, operands []string, err error) {
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		var found []Setting
		switch {
		case arg == "--":
			return settings, append(operands, args...), nil
		case strings.HasPrefix(arg, "--"):
			found, args, err = scanLong(command, arg[2:], args)
		case len(arg) > 1 && arg[0] == '-':
			found, args, err = scanShort(command, arg[1:], args)
		case command&Submitting != 0:
			return settings, append([]string{arg}, args...), nil
		default:
			operands = append(operands, arg)
		}
		if err != nil {
			return settings, nil, err
		}
		settings = append(settings, found...)
	}
	return settings, operands, nil
}

func scanLong(command Command, text string, args []string) ([]Setting, []string, error) {
	name, value, hasValue := strings.Cut(text, "=")
	o, err := findLong(command, name)
	switch {
	case err != nil:
		return nil, nil, err
	case hasValue && o.Argument == NoArgument:
		return nil, nil, fmt.Errorf("option '--%s' doesn't allow an argument", o.Name)
	case !hasValue && o.Argument == Required && len(args) == 0:
		return nil, nil, fmt.Errorf("option '--%s' requires an argument", o.Name)
	case !hasValue && o.Argument == Required:
		value, args = args[0], args[1:]
	}
	return []Setting{{o, value}}, args, nil
}

// findLong returns the option with the given name, or the only option that starts with it.
func findLong(command Command, name string) (*Option, error) {
	var matches []*Option
	for i := range Options {
		o := &Options[i]
		if o.Commands&command == 0 {
			continue
		}
		names := append(strings.Fields(o.Aliases), o.Name)
		if name != o.Name && o.Support == Rejected && slices.Contains(names, name) {
			alias := *o // the message names the option that the user wrote
			alias.Name = name
			return &alias, nil
		}
		if slices.Contains(names, name) {
			return o, nil
		}
		if name != "" && slices.ContainsFunc(names, func(n string) bool { return strings.HasPrefix(n, name) }) {
			matches = append(matches, o)
		}
	}
	switch len(matches) {
	case 0:
		return nil, fmt.Errorf("unrecognized option '--%s'", name)
	case 1:
		return matches[0], nil
	}
	return nil, fmt.Errorf("option '--%s' is ambiguous; it could be --%s or --%s", name, matches[0].Name, matches[1].Name)
}

func scanShort(command Command, letters string, args []string) (settings []Setting, _ []string, _ error) {
	for letters != "" {
		i := slices.IndexFunc(Options, func(o Option) bool { return o.Commands&command != 0 && o.Short == letters[0] })
		if i < 0 {
			return nil, nil, fmt.Errorf("invalid option -- '%c'", letters[0])
		}
		s := Setting{Option: &Options[i]}
		if letters = letters[1:]; s.Argument != NoArgument {
			s.Value, letters = letters, ""
		}
		if s.Argument == Required && s.Value == "" {
			if len(args) == 0 {
				return nil, nil, fmt.Errorf("option requires an argument -- '%c'", s.Short)
			}
			s.Value, args = args[0], args[1:]
		}
		settings = append(settings, s)
	}
	return settings, args, nil
}

// Collect returns the values of the settings. It returns an error for an option that llmos rejects.
func Collect(settings []Setting) (Values, error) {
	v := Values{}
	for _, s := range settings {
		switch {
		case s.Support == Rejected:
			return nil, fmt.Errorf("llmos does not support --%s. %s", s.Name, s.Note)
		case s.Accumulates && v[s.Name] != "":
			v[s.Name] += "," + s.Value
		case s.Argument == NoArgument: // may cancel its opposite
			v = Merge(v, Values{s.Name: ""})
		default:
			v[s.Name] = s.Value
		}
	}
	return v, nil
}

// Parse returns the options of a command line on top of those in the command's environment variables.
func Parse(command Command, args []string, getenv func(string) (string, bool)) (v Values, operands []string, err error) {
	settings, operands, err := Scan(command, args)
	if err != nil {
		return nil, nil, err
	}
	flags, err := Collect(settings)
	if err != nil {
		return nil, nil, err
	}
	variables, err := Collect(ScanEnv(command, getenv))
	return Merge(variables, flags), operands, err
}

// ScanEnv returns the settings in variables such as SBATCH_PARTITION.
func ScanEnv(command Command, getenv func(string) (string, bool)) (settings []Setting) {
	for i := range Options {
		o := &Options[i]
		name := o.Variable(command)
		if name == "" {
			continue
		}
		value, isSet := getenv(name)
		if o.Argument == NoArgument {
			isSet, value = isSet && value != "0" && !strings.EqualFold(value, "no"), ""
		}
		if isSet && (value != "" || o.Argument != Required) {
			settings = append(settings, Setting{o, value})
		}
	}
	return settings
}
