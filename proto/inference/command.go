package inference

import (
	"cmp"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// StartsEngine reports whether words begin with the engine's program.
func (e *Engine) StartsEngine(words []string) bool {
	if len(words) == 0 {
		return false
	}
	program := path.Base(words[0])
	if slices.Contains(e.Programs, program) || len(words) > 1 && slices.Contains(e.Subcommands, [2]string{program, words[1]}) {
		return true
	}
	if !strings.HasPrefix(program, "python") {
		return false
	}
	module := slices.Index(words, "-m")
	return module > 0 && module+1 < len(words) && slices.Contains(e.Modules, words[module+1])
}

// Detect returns the engine that command starts. See ByName for the result if there is none.
func Detect(command []string) *Engine {
	words := taskconventions.ProgramArgs(command)
	for _, e := range Engines {
		if e.StartsEngine(words) {
			return e
		}
	}
	return unknown
}

// Command is the command line of an engine. For a shell command, the words are an approximation.
type Command struct {
	engine  *Engine
	role    *pb.RoleSpec
	inShell bool
	before  []string // words before the engine's program, such as variable assignments
	words   []string // the engine's program and arguments
}

// ParseCommand finds the engine's arguments in the command of role. If the command does not name
// the engine's program, the command is taken for a script that passes its arguments to the engine.
func (e *Engine) ParseCommand(role *pb.RoleSpec) Command {
	c := Command{engine: e, role: role, inShell: taskconventions.IsShellCommand(role.GetCommand()), words: role.GetCommand()}
	if c.inShell {
		c.words = splitShellWords(c.words[2])
	}
	for i := range c.words {
		if e.StartsEngine(c.words[i:]) {
			c.before, c.words = c.words[:i], c.words[i:]
			if end := slices.Index(c.words, endOfCommand); c.inShell && end >= 0 {
				c.words = c.words[:end]
			}
			break
		}
	}
	return c
}

// endOfCommand stands for a newline or an operator in the result of splitShellWords.
const endOfCommand = ";"

// splitShellWords splits a script into words and removes quotes and comments. It expands nothing.
func splitShellWords(script string) (words []string) {
	var word []byte
	var quote byte
	inWord := false
	endWord := func() {
		if inWord {
			words = append(words, string(word))
		}
		word, inWord = word[:0], false
	}
	for i := 0; i < len(script); i++ {
		switch c := script[i]; {
		case c == '\\' && i+1 < len(script) && (quote == 0 || quote == '"' && strings.IndexByte("\"\\$`\n", script[i+1]) >= 0):
			if i++; script[i] != '\n' {
				word, inWord = append(word, script[i]), true
			}
		case quote != 0 && c == quote:
			quote = 0
		case quote != 0:
			word = append(word, c)
		case c == '"' || c == '\'':
			quote, inWord = c, true
		case c == ' ' || c == '\t':
			endWord()
		case c == '#' && !inWord:
			for i+1 < len(script) && script[i+1] != '\n' {
				i++
			}
		case strings.IndexByte("\n;&|<>", c) >= 0:
			endWord()
			words = append(words, endOfCommand)
		default:
			word, inWord = append(word, c), true
		}
	}
	endWord()
	return words
}

// FindFlag returns the range in words of the last occurrence of a flag with one of the given names,
// including the flag's values. Engines use the last occurrence. from is -1 if there is none.
func (e *Engine) FindFlag(words []string, names ...string) (from, to int) {
	for from = len(words) - 1; from >= 0; from-- {
		name, _, joined := strings.Cut(words[from], "=")
		if e.UnderscoreFlags && strings.HasPrefix(name, "--") {
			name = strings.ReplaceAll(name, "_", "-")
		}
		if name == "" || !slices.Contains(names, name) {
			continue
		}
		for to = from + 1; !joined && to < len(words) && !strings.HasPrefix(words[to], "-") && words[to] != endOfCommand; {
			to++
		}
		return from, to
	}
	return -1, -1
}

// Has reports whether the command has a flag with one of the given names.
func (c Command) Has(names ...string) bool {
	from, _ := c.engine.FindFlag(c.words, names...)
	return from >= 0
}

// Values returns the values of a flag. For "--names a b", the result is a and b.
func (c Command) Values(names ...string) []string {
	from, to := c.engine.FindFlag(c.words, names...)
	if from < 0 {
		return nil
	}
	if _, value, joined := strings.Cut(c.words[from], "="); joined {
		return []string{value}
	}
	return slices.Clone(c.words[from+1 : to])
}

// Value returns the first value of a flag, or "".
func (c Command) Value(names ...string) string {
	if values := c.Values(names...); len(values) > 0 {
		return values[0]
	}
	return ""
}

// Model returns the model that the command selects, or "".
func (c Command) Model() string {
	if model := c.Value(c.engine.ModelFlags...); model != "" {
		return model
	}
	if at := slices.Index(c.words, "serve"); at > 0 && at+1 < len(c.words) && !strings.HasPrefix(c.words[at+1], "-") {
		return c.words[at+1]
	}
	return ""
}

// SubstituteModel returns the name under which the engine serves its model, if the engine would reject
// all of the given names. Otherwise, it returns "".
func (c Command) SubstituteModel(names []string) string {
	served := c.Values(c.engine.ServedNameFlag)
	if len(served) == 0 {
		served = []string{c.Model()}
	}
	mayAccept := func(name string) bool { return strings.ContainsAny(name, "$`") || slices.Contains(names, name) }
	if c.engine.ServedNameFlag == "" || c.Has("--config") || slices.ContainsFunc(served, mayAccept) {
		return ""
	}
	return served[0]
}

// ExportsNoMetrics reports whether the engine is certain to lack the flag that turns on its metrics.
// The flag could also come from a configuration file or a shell expansion.
func (c Command) ExportsNoMetrics() bool {
	mayBeFlag := func(word string) bool {
		return strings.ContainsAny(word, "$`") && !strings.Contains(word, "LLMOS_") && !strings.HasPrefix(word, "-")
	}
	return c.engine.MetricsFlag != "" && !c.Has(c.engine.MetricsFlag, "--config") && !slices.ContainsFunc(c.words, mayBeFlag)
}

// Adapters returns the names of the LoRA adapters that the engine loads at startup.
func (c Command) Adapters() (names []string) {
	for _, value := range c.Values(c.engine.AdapterFlag) {
		var object struct {
			Name     string `json:"name"`      // vLLM
			LoRAName string `json:"lora_name"` // SGLang
		}
		name, _, _ := strings.Cut(value, "=")
		if json.Unmarshal([]byte(value), &object) == nil {
			name = cmp.Or(object.Name, object.LoRAName)
		}
		if name != "" && !strings.Contains(name, "$") {
			names = append(names, name)
		}
	}
	return names
}

// APIKey returns the key that the engine requires from its clients, or "" if the engine requires
// none. It returns an error if the value of the key is not in the job's spec.
func (c Command) APIKey() (string, error) {
	setting, key := c.engine.KeyFlag, c.Value(c.engine.KeyFlag)
	if key == "" && c.engine.KeyEnv != "" {
		setting = c.engine.KeyEnv
		if c.isSecret(setting) {
			return "", fmt.Errorf("%s comes from a secret", setting)
		}
		key = c.variable(setting)
	}
	if c.inShell && strings.ContainsAny(key, "$`") {
		name := strings.Trim(key, "${}")
		if c.isSecret(name) {
			return "", fmt.Errorf("%s comes from a secret", setting)
		}
		if key = c.variable(name); key == "" || strings.ContainsAny(key, "$`") {
			return "", fmt.Errorf("the shell computes the value of %s", setting)
		}
	}
	if len(taskconventions.EnvReferences(key)) > 0 {
		return "", fmt.Errorf("the value of %s differs between tasks", setting)
	}
	if strings.ContainsFunc(key, func(r rune) bool { return r < ' ' || r > '~' }) {
		return "", fmt.Errorf("the value of %s is not valid in an HTTP header", setting)
	}
	if c.engine.KeyIsList {
		key, _, _ = strings.Cut(key, ",")
	}
	return key, nil
}

// variable returns the value that the command or the role gives to an environment variable.
func (c Command) variable(name string) string {
	for _, word := range slices.Backward(c.before) {
		if value, assigned := strings.CutPrefix(word, name+"="); assigned {
			return value
		}
	}
	return c.role.GetEnv()[name]
}

func (c Command) isSecret(variable string) bool {
	return slices.ContainsFunc(c.role.GetSecrets(), func(s *pb.SecretUse) bool { return s.GetEnv() && s.Name == variable })
}
