package submit

import (
	"strings"
	"testing"

	"llmos/server/jobspec"
)

func TestLiteralReferencesAreReported(t *testing.T) {
	const env = "env: {A: x}\n"
	for _, c := range []struct{ file, want string }{
		{env + "command: [echo, '${A}/${RANK}/${B}', '${A:-y}']", "${A} in the command"},
		{env + "command: [echo, $A, $AB]", "$A in the command"},
		{env + "command: echo ${A}", ""},
		{env + "command: [timeout, 1h, bash, -lc, 'echo ${A}']", ""},
		{env + "command: [sh, -c, 'echo $0', '${A}']", "${A} in the command"},
		{env + "image: base\nargs: ['${A}']", "${A} in args"},
		{env + "image: base\nargs: [-c, 'echo ${A}']", ""},
		{env + "command: a\nworkdir: /runs/${A}", "${A} in workdir"},
		{env + "command: a\noutputs: [{artifact: m, path: 'out/${A}'}]", "${A} in outputs"},
		{"command: a\nenv: {A: x, B: '${A}', PATH: '/opt:${PATH}'}", "${A} in env.B"},
		{"command: a\nenv: {PYTHONPATH: 'src:${PYTHONPATH}'}", "${PYTHONPATH} in env.PYTHONPATH"},
		{"command: [a, '${KEY}']\nsecrets: {KEY: {secret: key, env: true}}", "${KEY} in the command"},
	} {
		spec, err := jobspec.Parse("/job.yaml", []byte(c.file))
		if err != nil {
			t.Errorf("%q is invalid: %v", c.file, err)
			continue
		}
		var places []string
		for _, warning := range LiteralReferenceWarnings(spec) {
			place, _, _ := strings.Cut(warning, " stays literal")
			places = append(places, place)
		}
		if got := strings.Join(places, ", "); got != c.want {
			t.Errorf("%q has warnings about %q, want %q", c.file, got, c.want)
		}
	}
}
