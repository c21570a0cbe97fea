package daemonconfig

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"llmos/proto/fault"
)

// parseAgentFlags returns a small set of agent flags after parsing args.
func parseAgentFlags(t *testing.T, args ...string) *pflag.FlagSet {
	t.Helper()
	f := pflag.NewFlagSet("agent", pflag.ContinueOnError)
	f.String("name", "", "")
	f.String("listen", ":7301", "")
	f.String("port-range", "20000-29999", "")
	f.StringArray("label", nil, "")
	f.Bool("allow-mig", false, "")
	f.String("shared-dir", "", "")
	f.String("token", "", "")
	f.Bool("check", false, "")
	BindEnv(f, "name", "LLMOS_NAME")
	MarkActionFlags(f, "check")
	MarkTransient(f, "token")
	MarkPathFlags(f, "shared-dir")
	if err := f.Parse(args); err != nil {
		t.Fatal(err)
	}
	return f
}

// TestFlagsOverrideEnvWhichOverridesSettingsFile checks the order of precedence: flags, environment
// variables, the settings file, defaults.
func TestFlagsOverrideEnvWhichOverridesSettingsFile(t *testing.T) {
	for _, c := range []struct {
		args                 []string
		variable, file, want string // want has the form "NAME=VALUE SOURCE"
	}{
		{nil, "", "", "name= default"},
		{nil, "", "name: gpu-1", "name=gpu-1 F:1"},
		{nil, "gpu-2", "name: gpu-1", "name=gpu-2 $LLMOS_NAME"},
		{[]string{"--name", "gpu-3"}, "gpu-2", "name: gpu-1", "name=gpu-3 --name"},
		{nil, "", "# a room\nlabel: [rack=r7, 'zone=a, b']", "label=rack=r7, zone=a, b F:2"},
		{[]string{"--label", "rack=r8"}, "", "label: [rack=r7, zone=b]", "label=rack=r8 --label"},
		{nil, "", "label: rack=r7", "label=rack=r7 F:1"},
		{nil, "", "\nname: 007\nallow-mig: true", "name=007 F:2"},
		{nil, "", "name: \"007\"\nallow-mig: true", "allow-mig=true F:2"},
		{nil, "", "listen: :7400", "listen=:7400 F:1"},
		{nil, "", "token: abc", "token=(hidden) F:1"},
	} {
		f := parseAgentFlags(t, c.args...)
		if err := ApplyEnv(f, "llmos agent", func(string) (string, bool) { return c.variable, c.variable != "" }); err != nil {
			t.Fatal(err)
		}
		entries, err := ParseFile(f, "F", []byte(c.file))
		if err == nil {
			err = ApplyFileEntries(f, "F", entries)
		}
		if err != nil {
			t.Errorf("loading the settings file %q failed: %v", c.file, err)
			continue
		}
		name, _, _ := strings.Cut(c.want, "=")
		rows := ListEffective(f)
		i := slices.IndexFunc(rows, func(r EffectiveSetting) bool { return r.Name == name })
		if got := rows[i].Name + "=" + rows[i].Value + " " + rows[i].Source; got != c.want {
			t.Errorf("the setting with the flags %v, environment variable %q and file %q is %q, want %q",
				c.args, c.variable, c.file, got, c.want)
		}
	}
}

func TestInvalidSettingsFileErrorHasLineAndHint(t *testing.T) {
	for _, c := range []struct{ file, want string }{
		{"name: a\nnaem: b", `F:2: unknown setting "naem" (hint: did you mean name?)`},
		{"shared_dir: /srv", `F:1: unknown setting "shared_dir" (hint: did you mean shared-dir?)`},
		{"check: true", `F:1: unknown setting "check" (hint: use the flag names that --help lists, without the leading dashes)`},
		{"\n\nname:", "F:3: the setting name has a missing or invalid value (hint: use the form name: VALUE, or remove the line)"},
		{"name: [a]", "F:1: the setting name has a missing or invalid value (hint: use the form name: VALUE, or remove the line)"},
		{"label: {rack: r7}", "F:1: the setting label has a missing or invalid value (hint: use a list, such as label: [first, second])"},
		{"name: a\nallow-mig: perhaps", `F:2: the setting allow-mig must be true or false, not "perhaps"`},
		{"just words", "F:1: the settings file must be a single YAML mapping of settings (hint: write each setting as KEY: VALUE, such as name: gpu-1)"},
		{"name: a\nname: b", `F:2: the settings file is not valid YAML: mapping key "name" already defined at [1:1] (hint: write each setting as KEY: VALUE, such as name: gpu-1)`},
		{strings.Repeat("#", MaxFileBytes+1), "F:1: the settings file is larger than the limit of 16384 bytes (hint: check that this is a settings file, with one line for each setting)"},
	} {
		f := parseAgentFlags(t)
		entries, err := ParseFile(f, "F", []byte(c.file))
		if err == nil {
			err = ApplyFileEntries(f, "F", entries)
		}
		if err == nil || err.Error() != c.want {
			t.Errorf("loading the settings file %.40q returned %v\nwant %s", c.file, err, c.want)
		}
	}
}

// TestSavedSettingsAreReadBackUnchanged checks that saved flags are read back unchanged at the next
// start, and that differences between the flags and the file are reported.
func TestSavedSettingsAreReadBackUnchanged(t *testing.T) {
	f := parseAgentFlags(t, "--name", "no", "--label", "a=b, c", "--label", "d=#e", "--token", "secret", "--shared-dir", "srv", "--check")
	kept := PersistableEntries(f, func(path string) string { return "/" + path })
	text, err := MarshalFile("two\nlines", kept)
	if err != nil {
		t.Fatal(err)
	}
	want := "# two\n# lines\nlabel:\n- a=b, c\n- \"d=#e\"\nname: \"no\"\nshared-dir: /srv\n"
	if string(text) != want {
		t.Errorf("the saved settings file is\n%s\nwant\n%s", text, want)
	}
	again := parseAgentFlags(t)
	entries, err := ParseFile(again, "F", text)
	if err == nil {
		err = ApplyFileEntries(again, "F", entries)
	}
	if err != nil || DescribeChanges(entries, kept) != "" || DescribeChanges(kept, PersistableEntries(again, nil)) != "" {
		t.Errorf("reading the saved settings returned %v, %v; want %v", entries, err, kept)
	}
	later := PersistableEntries(parseAgentFlags(t, "--name", "yes", "--listen", ":1"), nil)
	if got := DescribeChanges(entries, later); got != "listen=:1; name=yes (settings file: no)" {
		t.Errorf("DescribeChanges() = %q, want \"listen=:1; name=yes (settings file: no)\"", got)
	}
	if got := DescribeChanges(MergeEntries(entries, later), later); got != "" {
		t.Errorf("DescribeChanges() after MergeEntries() = %q, want no changes", got)
	}
}

// TestValidationErrorNamesLineInSettingsFile checks that a validation error found after parsing gets
// the file name and line number of the setting.
func TestValidationErrorNamesLineInSettingsFile(t *testing.T) {
	f := parseAgentFlags(t)
	entries, err := ParseFile(f, "F", []byte("name: a\nport-range: many"))
	if err != nil || ApplyFileEntries(f, "F", entries) != nil {
		t.Fatal(err)
	}
	_, _, parseErr := ParsePortRange("many")
	if got := AddErrorLocation(f, parseErr).Error(); got != `F:2: port-range: invalid port range "many" (hint: use the form FIRST-LAST, such as 20000-29999)` {
		t.Errorf("AddErrorLocation() for a flag that the message names = %q, want the prefix \"F:2: port-range:\"", got)
	}
	if got := AddErrorLocation(f, invalidInputf("it is odd").At("name", 0)).Error(); got != "F:1: name: it is odd" {
		t.Errorf("AddErrorLocation() for the field name = %q, want \"F:1: name: it is odd\"", got)
	}
	if got := AddErrorLocation(f, fault.From(invalidInputf("it is odd").At("listen", 0))).Error(); got != "listen: it is odd" {
		t.Errorf("AddErrorLocation() for a flag that is not in the file = %q, want no location", got)
	}
}

func TestPortRangeSettingIsParsed(t *testing.T) {
	for _, text := range []string{"", "1", "5-2", "0-9", "1-70000", "a-b"} {
		if _, _, err := ParsePortRange(text); err == nil || !strings.Contains(err.Error(), "invalid port range") {
			t.Errorf("ParsePortRange(%q) returned %v, want \"invalid port range\"", text, err)
		}
	}
	if low, high, err := ParsePortRange("100 - 200"); low != 100 || high != 200 || err != nil {
		t.Errorf("ParsePortRange(\"100 - 200\") = %d, %d, %v; want 100, 200, nil", low, high, err)
	}
}
