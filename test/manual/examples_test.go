package manual

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"llmos/cmd/llmos/cli"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/server/auth"
	"llmos/server/jobspec"
)

// TestManualCodeBlocksAreValid validates every code block of the manual, and every command that a
// sentence mentions. TestUserManualExamplesRunSuccessfully in test/e2e also runs the blocks that
// are marked with "run".
func TestManualCodeBlocksAreValid(t *testing.T) {
	root, tree := repositoryRoot(t), cli.CommandTree()
	for _, page := range readAllPages(t) {
		t.Run(page.Path, func(t *testing.T) {
			for _, block := range page.Blocks {
				if err := checkCodeBlockIsValid(root, block); err != nil {
					t.Errorf("the code block at %s is invalid: %v", block.Position(), err)
				}
			}
			for _, span := range page.Spans {
				var err error
				if args, ok := strings.CutPrefix(span, "llmos "); ok {
					err = checkCommandAndFlagsExist(tree, strings.Fields(args))
				} else if args, ok := strings.CutPrefix(span, "make "); ok {
					err = checkMakeTargetsExist(root, strings.Fields(args))
				}
				if err != nil {
					t.Errorf("%s: the inline command `%s` is invalid: %v", page.Path, span, err)
				}
			}
		})
	}
}

// knownAttributes lists the attributes that the package comment describes.
var knownAttributes = []string{"run", "host", "test", "file", "kind"}

func checkCodeBlockIsValid(root string, block Block) error {
	for name := range block.Attributes {
		if !slices.Contains(knownAttributes, name) {
			return fmt.Errorf("unknown attribute %q; use one of %v", name, knownAttributes)
		}
	}
	switch block.Language {
	case "sh":
		return checkShellScriptIsValid(root, block.Text)
	case "yaml":
		return checkYAMLParses(block.Attributes["kind"], []byte(block.Text))
	case "json":
		return json.Unmarshal([]byte(block.Text), new(any))
	case "python":
		return checkPythonSyntax(block.Text)
	case "text", "mermaid":
		return nil
	}
	return fmt.Errorf("unknown language %q; use sh, yaml, json, python, mermaid or text", block.Language)
}

// checkYAMLParses parses a file with the parser that llmos uses for that kind of file.
func checkYAMLParses(kind string, src []byte) (err error) {
	const name = "/home/user/example.yaml"
	switch kind {
	case "":
		if bytes.Contains(src, []byte("scrape_configs:")) {
			return yaml.UnmarshalWithOptions(src, new(prometheusConfig), yaml.Strict())
		}
		_, err = jobspec.Parse(name, src)
	case "queues":
		_, err = jobspec.ParseQueues(name, src)
	case "access":
		_, err = auth.ParsePolicyFile(name, src)
	case "agent", "server":
		err = checkSettingsFileIsAccepted(kind, name, src)
	default:
		err = fmt.Errorf("unknown kind %q; use queues, access, agent or server", kind)
	}
	return err
}

// prometheusConfig has the fields of a Prometheus configuration file that the manual uses.
type prometheusConfig struct {
	RuleFiles     []string `yaml:"rule_files"`
	ScrapeConfigs []struct {
		JobName       string `yaml:"job_name"`
		HonorLabels   bool   `yaml:"honor_labels"`
		Authorization struct {
			Type            string `yaml:"type"`
			CredentialsFile string `yaml:"credentials_file"`
		} `yaml:"authorization"`
		StaticConfigs []struct {
			Targets []string `yaml:"targets"`
		} `yaml:"static_configs"`
	} `yaml:"scrape_configs"`
}

func checkSettingsFileIsAccepted(daemon, name string, src []byte) error {
	cmd, _, err := cli.CommandTree().Find([]string{daemon})
	if err != nil {
		return err
	}
	entries, err := daemonconfig.ParseFile(cmd.Flags(), name, src)
	if err != nil {
		return err
	}
	return daemonconfig.ApplyFileEntries(cmd.Flags(), name, entries)
}

// checkPythonSyntax checks the syntax of a Python example, if Python is installed.
func checkPythonSyntax(src string) error {
	cmd := exec.Command("python3", "-I", "-S", "-c", "import ast, sys; ast.parse(sys.stdin.buffer.read())")
	cmd.Stdin = strings.NewReader(src)
	if out, err := cmd.CombinedOutput(); err != nil && !errors.Is(err, exec.ErrNotFound) {
		return fmt.Errorf("the Python example does not compile: %w\n%s", err, out)
	}
	return nil
}

func TestInvalidCodeBlocksAreReported(t *testing.T) {
	for _, markdown := range []string{
		"```\nllmos ps\n```",
		"```sh ran\nllmos ps\n```",
		"```json\n{\n```",
		"```yaml\nretries: 3\n```",
		"```yaml\ncommand: ls\ncron: \"@daily\"\nafter: [prepare]\n```",
		"```yaml kind=queues\ncommand: ls\n```",
		"```yaml kind=access\ncommand: ls\n```",
		"```yaml kind=agent\nunknown: 1\n```",
		"```yaml\nscrape_configs: [{unknown: 1}]\n```",
	} {
		if err := checkCodeBlockIsValid(repositoryRoot(t), Parse("page.md", []byte(markdown)).Blocks[0]); err == nil {
			t.Errorf("checkCodeBlockIsValid() = nil, want an error for:\n%s", markdown)
		}
	}
}
