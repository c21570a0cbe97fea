package daemonconfig

import (
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/spf13/pflag"

	"llmos/proto/fault"
	"llmos/proto/util/textfile"
	"llmos/proto/util/textfile/boundedyaml"
	"llmos/server/jobspec"
)

// MaxFileBytes is the maximum size of a settings file.
const MaxFileBytes = 16 << 10

// ParseFile parses a settings file, in which every key must be a flag in flags. On the first error
// it returns no entries, and the error includes the line number.
func ParseFile(flags *pflag.FlagSet, file string, src []byte) (entries []Entry, err error) {
	if len(src) > MaxFileBytes {
		return nil, errorAtLine(file, 1, "the settings file is larger than the limit of %d bytes", MaxFileBytes).Hint("check that this is a settings file, with one line for each setting")
	}
	src, err = textfile.NormalizeYAML(src)
	if err != nil {
		parseErr := fault.From(err).Fault
		return nil, errorAtLine(file, max(int(parseErr.Line), 1), "%s", parseErr.Message).Hint("%s", parseErr.Hint)
	}
	var tree *ast.File
	line, parseErr := textfile.RunYAMLParser(func() (err error) {
		tree, err = boundedyaml.Parse(src, boundedyaml.MaxTokens)
		return err
	})
	if parseErr != "" {
		return nil, errorAtLine(file, max(line, 1), "the settings file is not valid YAML: %s", parseErr).Hint("write each setting as KEY: VALUE, such as name: gpu-1")
	}
	for _, doc := range tree.Docs {
		if doc.Body == nil || doc.Body.Type() == ast.CommentType {
			continue
		}
		fields, ok := doc.Body.(*ast.MappingNode)
		if !ok || entries != nil {
			return nil, errorAtLine(file, yamlNodeLine(doc.Body), "the settings file must be a single YAML mapping of settings").Hint("write each setting as KEY: VALUE, such as name: gpu-1")
		}
		for _, field := range fields.Values {
			e, err := parseEntry(flags, file, field)
			if err != nil {
				return nil, err
			}
			entries = append(entries, e)
		}
	}
	return entries, nil
}

func yamlNodeLine(n ast.Node) int {
	if tk := n.GetToken(); tk != nil && tk.Position != nil {
		return tk.Position.Line
	}
	return 1
}

// parseEntry parses one key with a scalar or list value.
func parseEntry(flags *pflag.FlagSet, file string, field *ast.MappingValueNode) (Entry, error) {
	e := Entry{Name: field.Key.GetToken().Value, Line: yamlNodeLine(field.Key)}
	f := flags.Lookup(e.Name)
	if f == nil || flagAnnotation(f, actionAnnotation) != "" || f.Name == "help" {
		return e, unknownSettingError(flags, file, e)
	}
	_, repeated := f.Value.(pflag.SliceValue)
	if list, ok := field.Value.(*ast.SequenceNode); ok && repeated {
		for _, item := range list.Values {
			text, ok := yamlScalarText(item)
			if !ok {
				return e, errorAtLine(file, yamlNodeLine(item), "each item in the list %s must be a string", e.Name)
			}
			e.Values = append(e.Values, text)
		}
		return e, nil
	}
	text, ok := yamlScalarText(field.Value)
	if !ok {
		fault := errorAtLine(file, e.Line, "the setting %s has a missing or invalid value", e.Name)
		if repeated {
			return e, fault.Hint("use a list, such as %s: [first, second]", e.Name)
		}
		return e, fault.Hint("use the form %s: VALUE, or remove the line", e.Name)
	}
	e.Values = []string{text}
	return e, nil
}

// yamlScalarText returns the literal text of a scalar, so that values such as 007 and 1.50 are not
// reformatted.
func yamlScalarText(n ast.Node) (string, bool) {
	switch n := n.(type) {
	case *ast.StringNode:
		return n.Value, true
	case *ast.LiteralNode:
		return n.Value.Value, true
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode:
		return n.GetToken().Value, true
	}
	return "", false
}

// unknownSettingError returns the error for an unknown key and suggests a similar setting.
func unknownSettingError(flags *pflag.FlagSet, file string, e Entry) error {
	var known []string
	for _, r := range ListEffective(flags) {
		known = append(known, r.Name)
	}
	parseErr := errorAtLine(file, e.Line, "unknown setting %q", e.Name)
	if near, _ := jobspec.SuggestField(strings.ReplaceAll(strings.TrimPrefix(e.Name, "--"), "_", "-"), known); near != "" {
		return parseErr.Hint("did you mean %s?", near)
	}
	return parseErr.Hint("use the flag names that --help lists, without the leading dashes")
}

// MarshalFile formats entries as a settings file that starts with the given comment.
func MarshalFile(comment string, entries []Entry) ([]byte, error) {
	var all yaml.MapSlice
	for _, e := range entries {
		var value any = e.Values
		if len(e.Values) == 1 {
			value = e.Values[0]
		}
		all = append(all, yaml.MapItem{Key: e.Name, Value: value})
	}
	body, err := yaml.Marshal(all)
	if err != nil {
		return nil, err
	}
	return []byte("# " + strings.ReplaceAll(comment, "\n", "\n# ") + "\n" + string(body)), nil
}
