package reference

import (
	"slices"
	"strings"
	"testing"

	"llmos/server/jobspec/fields"
)

// fieldTables returns a table of the fields, followed by a section for each nested mapping. The
// sections of the fields in elsewhere are omitted.
func fieldTables(mapping []fields.Field, prefix string, elsewhere ...string) string {
	var rows [][]string
	var sections strings.Builder
	for _, f := range mapping {
		rows = append(rows, []string{inlineCode(prefix + f.Name), f.Type.Name, f.Default, f.Description + " Example: " + inlineCode(f.Example)})
		if step, nested := f.Type.Nested(); nested != nil && !slices.Contains(elsewhere, f.Name) {
			sections.WriteString("\n### " + inlineCode(prefix+f.Name) + "\n\n" + fieldTables(nested, prefix+f.Name+step+".", elsewhere...))
		}
	}
	return markdownTable([]string{"Field", "Type", "Default", "Description"}, rows) + sections.String()
}

// nestedFields returns the fields within a general field of a job file.
func nestedFields(name string) []fields.Field {
	i := slices.IndexFunc(fields.General, func(f fields.Field) bool { return f.Name == name })
	_, nested := fields.General[i].Type.Nested()
	return nested
}

func TestJobFileReferenceIsUpToDate(t *testing.T) {
	const page = "job-file.md"
	checkGeneratedRegion(t, page, "general", fieldTables(fields.General, "", "roles", "service"))
	checkGeneratedRegion(t, page, "role", fieldTables(fields.Role, ""))
	checkGeneratedRegion(t, page, "roles", fieldTables(nestedFields("roles")[:2], "roles[]."))
	checkGeneratedRegion(t, page, "scheduling", fieldTables(fields.Scheduling, ""))
	checkGeneratedRegion(t, page, "placement", fieldTables(fields.Placement, ""))
	checkGeneratedRegion(t, page, "failures", fieldTables(fields.Failures, ""))
	checkGeneratedRegion(t, page, "service", fieldTables(nestedFields("service"), "service.", "startup", "ready", "live"))
	checkGeneratedRegion(t, page, "probe", fieldTables(fields.Probe, ""))
}

func TestQueueFileReferenceIsUpToDate(t *testing.T) {
	checkGeneratedRegion(t, "queue-file.md", "queue", fieldTables(fields.Queue, ""))
}

func TestJSONSchemasAreUpToDate(t *testing.T) {
	for name, root := range map[string]fields.Type{"job": fields.JobFile, "queue": fields.QueueFile} {
		schema, err := fields.JSONSchema("llmos "+name+" file", root)
		if err != nil {
			t.Fatal(err)
		}
		checkGeneratedFileIsCurrent(t, name+".schema.json", string(schema))
	}
}
