package taskconventions

import (
	"slices"
	"testing"
)

func TestEnvExpansionReplacesOnlyLlmosVariables(t *testing.T) {
	values := map[string]string{"LLMOS_PORT_HTTP": "20001", "RANK": "3", "HOME": "/root", "LLMOS_ODD": "${RANK}"}
	for text, want := range map[string]string{
		"":                                    "",
		"plain $LLMOS_PORT_HTTP":              "plain $LLMOS_PORT_HTTP",
		"${LLMOS_PORT_HTTP}":                  "20001",
		"http://x:${LLMOS_PORT_HTTP}/${RANK}": "http://x:20001/3",
		"$${LLMOS_PORT_HTTP}":                 "${LLMOS_PORT_HTTP}",
		"${HOME} $${HOME}":                    "${HOME} $${HOME}", // llmos does not set HOME, so it is not expanded
		"${LLMOS_NONE}":                       "${LLMOS_NONE}",
		"${LLMOS_ODD}":                        "${RANK}", // expansion is not recursive
		"${RANK:-0} ${RANK ${}":               "${RANK:-0} ${RANK ${}",
	} {
		got := ExpandEnv(text, func(name string) (string, bool) { v, ok := values[name]; return v, ok })
		if got != want {
			t.Errorf("ExpandEnv(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestEnvReferencesListsOnlyLlmosVariables(t *testing.T) {
	got := EnvReferences("${LLMOS_PORT_A}:${HOME}:$${RANK}:${MASTER_ADDR}")
	if want := []string{"LLMOS_PORT_A", "MASTER_ADDR"}; !slices.Equal(got, want) {
		t.Errorf("EnvReferences() = %q, want %q", got, want)
	}
}

func TestPortNameMapsToEnvironmentVariableName(t *testing.T) {
	if got := PortEnvName("my-debug2"); got != "LLMOS_PORT_MY_DEBUG2" || !IsPortEnv(got) || !IsReservedEnv(got) {
		t.Errorf("PortEnvName() = %s, want the reserved port variable LLMOS_PORT_MY_DEBUG2", got)
	}
}
