package jobspec

import (
	"bytes"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/rogpeppe/go-internal/txtar"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"llmos/server/jobspec/fields"
)

// fileKind pairs the description of a kind of file with its parser.
type fileKind struct {
	name   string
	root   fields.Type
	decode func(d *decoder, root *yamlNode)
	parse  func(src []byte) error
}

var fileKinds = []fileKind{
	{"job", fields.JobFile, func(d *decoder, root *yamlNode) { d.decodeJob(root) },
		func(src []byte) error {
			_, err := ParseLocalFile("job.yaml", "/work/job.yaml", src, func(string) ([]byte, error) { return []byte("lr\n0.1\n"), nil })
			return err
		}},
	{"queue", fields.QueueFile, func(d *decoder, root *yamlNode) { (&queueDecoder{decoder: d}).decodeFile(root) },
		func(src []byte) error { _, err := ParseQueues("/work/queues.yaml", src); return err }},
}

// describedField is a field at a position in a file.
type describedField struct {
	fields.Field
	path string                    // the field's path, such as outputs[].size
	file func(value string) string // returns a file in which the field has a YAML value
}

// describedFields returns the fields of a mapping and of all mappings within it. file returns a
// file in which the mapping has the given entries.
func describedFields(mapping []fields.Field, prefix string, file func(entries string) string) (all []describedField) {
	for _, f := range mapping {
		withValue := func(value string) string { return file(f.Name + ": " + value) }
		all = append(all, describedField{f, prefix + f.Name, withValue})
		step, nested := f.Type.Nested()
		all = append(all, describedFields(nested, prefix+f.Name+step+".", func(entries string) string {
			return withValue(wrapMapping(step, entries))
		})...)
	}
	return all
}

// wrapMapping returns a value that has a mapping at the given step.
func wrapMapping(step, entries string) string {
	switch step {
	case "[]":
		return "[{" + entries + "}]"
	case ".NAME":
		return "{gpu: {" + entries + "}}" // The key "gpu" is a valid name for both a quota and a secret.
	}
	return "{" + entries + "}"
}

func (k fileKind) fields() []describedField {
	return describedFields(k.root.Fields, "", func(entries string) string { return "{" + entries + "}" })
}

// acceptedKeys decodes a file and returns the keys that the parser accepts in the mapping at path.
func (k fileKind) acceptedKeys(t *testing.T, file, path string) (keys []string) {
	t.Helper()
	normalize := strings.NewReplacer("[0]", "[]", ".gpu.", ".NAME.")
	d := &decoder{lines: map[string]int{}, onMapping: func(prefix string, rules []fieldRule) {
		if strings.TrimSuffix(normalize.Replace(prefix), ".") == path {
			for _, rule := range rules {
				keys = append(keys, rule.name)
			}
		}
	}}
	root := d.parseTree([]byte(file))
	if root == nil {
		t.Fatalf("parseTree(%s) failed: %v", file, d.sortedErrors())
	}
	k.decode(d, root)
	// The rule for a queue's "parent" exists only to report an error.
	return slices.DeleteFunc(slices.Sorted(slices.Values(keys)), func(key string) bool { return key == "parent" })
}

func fieldNames(mapping []fields.Field) (names []string) {
	for _, f := range mapping {
		names = append(names, f.Name)
	}
	slices.Sort(names)
	return names
}

func TestEveryJobFileFieldIsDocumented(t *testing.T) {
	for _, kind := range fileKinds {
		compare := func(file, path string, described []fields.Field) {
			if accepted := kind.acceptedKeys(t, file, path); !slices.Equal(accepted, fieldNames(described)) {
				t.Errorf("%s file, mapping %q: the parser accepts\n%v\nbut server/jobspec/fields describes\n%v", kind.name, path, accepted, fieldNames(described))
			}
		}
		compare("{}", "", kind.root.Fields)
		for _, f := range kind.fields() {
			if f.Type.Name == "" || f.Default == "" || f.Example == "" || !strings.HasSuffix(f.Description, ".") {
				t.Errorf("the documentation of field %s needs a type, a default, an example and a description that ends with a period", f.path)
			}
			step, nested := f.Type.Nested()
			if f.path == "queues[].children" {
				step, nested = "[]", fields.Queue
			}
			if nested != nil {
				compare(f.file(wrapMapping(step, "")), f.path+step, nested)
				continue
			}
			for _, step := range []string{"", "[]", ".NAME"} {
				compare(f.file(wrapMapping(step, "")), f.path+step, nil)
			}
		}
	}
}

// exampleContexts has, for some fields, a file with the other fields that their examples need. An
// entry also applies to the fields within the named field.
var exampleContexts = map[string]string{
	"":                             "{command: ls}",
	"roles":                        "{}",
	"roles[]":                      "{roles: [{command: ls}]}",
	"warn_signal":                  "{command: ls, time_limit: 1h, warn_before: 5m}",
	"spares":                       "{command: ls, on_failure: replace}",
	"spread_skew":                  "{command: ls, spread: rack}",
	"mounts":                       "{image: python}",
	"after[]":                      "{command: ls, array: 2, after: [{job: prepare}]}",
	"array.parallel":               "{command: ls, array: {count: 8}}",
	"sweep":                        "{command: ls, sweep: {grid: {fold: [1, 2]}}}",
	"sweep.random":                 "{command: ls, sweep: {samples: 2}}",
	"sweep.samples":                "{command: ls, sweep: {random: {fold: {integer: [1, 100]}}}}",
	"sweep.seed":                   "{command: ls, sweep: {samples: 2, random: {fold: [1, 2]}}}",
	"cron":                         "{command: ls, cron: {schedule: '@daily'}}",
	"notify":                       "{command: ls, notify: {destination: team}}",
	"resources":                    "{command: ls, resources: {gpus: 1}}",
	"secrets.NAME":                 "{command: ls, secrets: {gpu: {secret: token}}}",
	"inputs[]":                     "{command: ls, inputs: [{artifact: llama}]}",
	"outputs[]":                    "{command: ls, array: 2, outputs: [{path: out, artifact: model}]}",
	"service.scale":                "{command: ls, service: {scale: {metric: load, target: 1}}}",
	"service.rollout":              "{command: ls, service: {rollout: {canary: 1}}}",
	"service.health.ready":         "{command: ls, service: {health: {ready: {http: /}}}}",
	"service.health.ready.tcp":     "{command: ls}",
	"service.health.ready.command": "{command: ls}",
	"queues":                       "{queues: [{name: vision}]}",
}

// exampleFile returns a complete file in which f has the given value.
func exampleFile(t *testing.T, f describedField, value string) []byte {
	t.Helper()
	longest := ""
	for _, path := range slices.Sorted(maps.Keys(exampleContexts)) {
		if rest, ok := strings.CutPrefix(f.path, path); ok && (rest == "" || rest[0] == '.' || rest[0] == '[') {
			longest = path
		}
	}
	var context, example, parsedValue any
	for text, into := range map[string]*any{exampleContexts[longest]: &context, f.file("VALUE"): &example, value: &parsedValue} {
		if err := yaml.Unmarshal([]byte(text), into); err != nil {
			t.Fatalf("Unmarshal() of the example for field %s failed: %v", f.path, err)
		}
	}
	src, err := yaml.Marshal(mergeExample(context, example, parsedValue))
	if err != nil {
		t.Fatal(err)
	}
	return src
}

// mergeExample copies the single chain of mappings and lists in example into context, and sets the
// innermost element to value.
func mergeExample(context, example, value any) any {
	switch e := example.(type) {
	case map[string]any:
		merged := map[string]any{}
		existing, _ := context.(map[string]any)
		maps.Copy(merged, existing)
		for key := range e {
			merged[key] = mergeExample(existing[key], e[key], value)
		}
		return merged
	case []any:
		existing, _ := context.([]any)
		return []any{mergeExample(append(existing, nil)[0], e[0], value)}
	}
	return value
}

// isDescribedElsewhere reports whether the field at path is also described at another path.
func isDescribedElsewhere(path string) bool {
	return strings.HasPrefix(path, "roles[].") && path != "roles[].name" ||
		strings.HasPrefix(path, "service.health.startup.") || strings.HasPrefix(path, "service.health.live.")
}

func compileSchema(t *testing.T, root fields.Type) func(src []byte) error {
	t.Helper()
	text, err := fields.JSONSchema("test", root)
	if err != nil {
		t.Fatal(err)
	}
	document, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	compiler := jsonschema.NewCompiler()
	if err := compiler.AddResource("schema.json", document); err != nil {
		t.Fatal(err)
	}
	schema, err := compiler.Compile("schema.json")
	if err != nil {
		t.Fatal(err)
	}
	return func(src []byte) error {
		var value any
		if err := yaml.UnmarshalWithOptions(src, &value, yaml.AllowDuplicateMapKey()); err != nil {
			return err
		}
		return schema.Validate(value)
	}
}

// enumValues returns the keywords that a value of the type can be.
func enumValues(t fields.Type) []string {
	values := slices.Clone(t.Enum)
	for _, form := range t.AnyOf {
		values = append(values, enumValues(form)...)
	}
	return values
}

func TestDocumentedFieldExamplesAreValid(t *testing.T) {
	for _, kind := range fileKinds {
		validate := compileSchema(t, kind.root)
		for _, f := range kind.fields() {
			if isDescribedElsewhere(f.path) {
				continue
			}
			for _, value := range append(enumValues(f.Type), f.Example) {
				src := exampleFile(t, f, value)
				if f.path == "driver" && value == "container" {
					src = append(src, "image: python\n"...)
				}
				if f.path == "extras" || f.path == "dependency_groups" {
					src = append(src, "workdir: .\n"...)
				}
				if f.path == "checkpoint.restore" || f.path == "checkpoint.model" {
					src = bytes.Replace(src, []byte("checkpoint:\n"), []byte("checkpoint:\n  path: out\n"), 1)
				}
				if field, ok := strings.CutPrefix(f.path, "service.weights."); ok && !slices.Contains([]string{"follow", "job", "artifact"}, field) {
					src = append(bytes.Replace(src, []byte("  weights:\n"), []byte("  engine: vllm\n  weights:\n    follow: train\n"), 1), "inputs: [base]\n"...)
				}
				if err := kind.parse(src); err != nil {
					t.Errorf("the parser rejects the documented example %s: %s, want it accepted: %v\n%s", f.path, value, err, src)
				}
				if err := validate(src); err != nil {
					t.Errorf("the JSON schema rejects the documented example %s: %s, want it accepted: %v", f.path, value, err)
				}
			}
		}
	}
}

// TestSchemaAcceptsValidFiles checks the schemas against the example jobs, and against every file
// in testdata that the parser accepts.
func TestSchemaAcceptsValidFiles(t *testing.T) {
	var files []txtar.File
	for _, pattern := range []string{"testdata/*.txt", "testdata/*/*.txt", "../../deploy/jobs/*.yaml"} {
		paths, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range paths {
			archive, err := txtar.ParseFile(path)
			if err != nil {
				t.Fatal(err)
			}
			files = append(append(files, archive.Files...), txtar.File{Name: path, Data: archive.Comment})
		}
	}
	for _, kind := range fileKinds {
		validate, checked := compileSchema(t, kind.root), 0
		for _, file := range files {
			if filepath.Ext(file.Name) != ".yaml" || kind.parse(file.Data) != nil {
				continue
			}
			checked++
			if err := validate(file.Data); err != nil {
				t.Errorf("the JSON schema rejects %s, want it accepted as by the parser: %v", file.Name, err)
			}
		}
		if checked < 2 {
			t.Errorf("the test checked %d %s files, want at least 2", checked, kind.name)
		}
	}
}

func TestSchemaAndParserRejectSameInvalidFiles(t *testing.T) {
	validate := compileSchema(t, fields.JobFile)
	for _, mistake := range []string{
		"retry: 3", "gpus: 1", "resources: {gpu: 1}", "resources: {memory: 4 gigs}", "time_limit: 60", "time_limit: 2 hours",
		"priority: highest", "count: 2-8", "shared: 1", "env: [A=1]", "outputs: [{path: out}]", "roles: [{cmd: ls}]",
		"service: {health: {ready: {path: /health}}}",
	} {
		if src := []byte("command: ls\n" + mistake); validate(src) == nil || fileKinds[0].parse(src) == nil {
			t.Errorf("the JSON schema or the parser accepts %q, want both to reject the file", mistake)
		}
	}
}
