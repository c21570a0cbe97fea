package reference

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/proto/slurm"
)

// slurmOptionTable lists the options of commands. Options that differ only in their names share a row.
func slurmOptionTable(commands slurm.Command) string {
	var rows [][]string
	for _, o := range slurm.Options {
		var names, variables []string
		for _, name := range slurm.Commands {
			command := slurm.CommandNamed(name) & commands
			if o.Commands&command != 0 {
				names = append(names, name)
			}
			if variable := o.Variable(command); variable != "" && o.Support == slurm.Supported {
				variables = append(variables, inlineCode(variable))
			}
		}
		flags := inlineCode("--" + o.Name)
		for alias := range strings.FieldsSeq(o.Aliases) {
			flags += ", " + inlineCode("--"+alias)
		}
		if o.Short != 0 {
			flags += fmt.Sprintf(", `-%c`", o.Short)
		}
		if len(names) == 0 {
			continue
		}
		if o.Commands&commands == slurm.Submitting {
			names = []string{"all"}
		}
		row := []string{flags, strings.Join(names, ", "), o.Support.String(), strings.Join(variables, ", "), o.Note}
		same := slices.IndexFunc(rows, func(other []string) bool { return slices.Equal(other[1:], row[1:]) })
		if same >= 0 {
			rows[same][0] += "; " + flags
		} else {
			rows = append(rows, row)
		}
	}
	return markdownTable([]string{"Option", "Commands", "Status", "Variables", "Note"}, rows)
}

func TestSlurmOptionReferenceIsUpToDate(t *testing.T) {
	checkGeneratedRegion(t, "slurm-options.md", "submitting", slurmOptionTable(slurm.Submitting))
	checkGeneratedRegion(t, "slurm-options.md", "other", slurmOptionTable(^slurm.Submitting))
}
