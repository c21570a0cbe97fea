package daemonconfig

import (
	"strconv"
	"strings"
)

// ParsePortRange parses the value of --port-range, such as "20000-29999".
func ParsePortRange(text string) (low, high int, err error) {
	a, b, both := strings.Cut(text, "-")
	low, errLow := strconv.Atoi(strings.TrimSpace(a))
	high, errHigh := strconv.Atoi(strings.TrimSpace(b))
	if !both || errLow != nil || errHigh != nil || low < 1 || high > 65535 || low > high {
		return 0, 0, invalidInputf("invalid port range %q", text).Hint("use the form FIRST-LAST, such as 20000-29999").At("--port-range", 0)
	}
	return low, high, nil
}

// ParseLabels parses the NAME=VALUE arguments of --label.
func ParseLabels(given []string) (map[string]string, error) {
	out := make(map[string]string, len(given))
	for _, l := range given {
		name, value, assigned := strings.Cut(l, "=")
		if !assigned || name == "" {
			return nil, invalidInputf("invalid label %q: must have the form NAME=VALUE", l).At("--label", 0)
		}
		out[name] = value
	}
	return out, nil
}
