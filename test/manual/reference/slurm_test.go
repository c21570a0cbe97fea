package reference

import (
	"fmt"
	"strings"
	"testing"

	"llmos/proto/slurm"
)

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
		if len(names) > 0 {
			rows = append(rows, []string{flags, strings.Join(names, ", "), o.Support.String(), strings.Join(variables, ", "), o.Note})
		}
	}
	return markdownTable([]string{"Option", "Commands", "Status", "Variables", "Note"}, rows)
}

func TestSlurmOptionReferenceIsUpToDate(t *testing.T) {
	checkGeneratedRegion(t, "slurm-options.md", "submitting", slurmOptionTable(slurm.Submitting))
	checkGeneratedRegion(t, "slurm-options.md", "other", slurmOptionTable(^slurm.Submitting))
}
