package auth

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/util/lazyregexp"
)

// This file keeps the credentials in a job's spec from users who may not enter the job's tasks.

const hiddenValue = "[hidden]"

const (
	credentialFlag     = `--(?:token|(?:[\w.-]+[-_.])?(?:(?:api|wandb)[-_]?key|(?:hf|hub|auth|access)[-_]token|password))`
	credentialVariable = `\b\w*(?:API_KEY|_TOKEN|PASSWORD|SECRET_ACCESS_KEY)`
	// literalValue is a word of a shell script that starts with neither an expansion nor a dash.
	literalValue = `(?:'[^']+'|"[^"$][^"]*"|[^\s'"$;&|\\-][^\s;&|]*)`
	wordBreak    = `(?:[ \t]|\\\r?\n)+`
	// credentialPrefix precedes a credential in a header, or in the login command of Weights & Biases.
	credentialPrefix = `(?:Authorization: *(?:Bearer|Basic|[Tt]oken) +|\bwandb login +(?:--relogin +)?)`
)

var (
	isCredentialFlag   = lazyregexp.New(`^` + credentialFlag + `$`)
	credentialInText   = lazyregexp.New(`(` + credentialFlag + `(?:=|` + wordBreak + `)|` + credentialVariable + `=)` + literalValue)
	prefixedCredential = lazyregexp.New(`(` + credentialPrefix + `)\w[\w.~+/=-]*`)
	passwordInURL      = lazyregexp.New(`(://[^\s/:@]*:)[^\s/@$][^\s/@]*@`)
)

// RedactJobEnv removes the environment variables from a job view, and masks the credentials in its commands,
// unless the caller may exec in the job's tasks. It also removes the encrypted payload, for every caller.
func RedactJobEnv(ctx context.Context, v *pb.JobView) *pb.JobView {
	if len(v.GetJob().GetSealedPayload()) > 0 {
		v.Job = state.CopyJob(v.Job)
		v.Job.SealedPayload = nil
	}
	job := v.GetJob()
	if job.GetSpec() == nil || FromContext(ctx).IsAllowed(execActionFor(job), state.JobQueue(job.Spec), job.User) {
		return v
	}
	previous := job.GetServing().GetPrevious()
	if !mayHaveCredentials(job.Spec) && !mayHaveCredentials(previous) {
		return v
	}
	redacted := state.CopyJob(job)
	redacted.Spec = withoutCredentials(job.Spec)
	if previous != nil {
		redacted.Serving = proto.CloneOf(job.Serving)
		redacted.Serving.Previous = withoutCredentials(previous)
	}
	v.Job, v.EnvHidden = redacted, true
	return v
}

func mayHaveCredentials(spec *pb.JobSpec) bool {
	hasEnv := func(r *pb.RoleSpec) bool { return len(r.Env) > 0 }
	hasCredential := func(command *[]string) bool { return !slices.Equal(*command, maskCommand(*command)) }
	return slices.ContainsFunc(subjobs.Roles(spec), hasEnv) || slices.ContainsFunc(listCommands(spec), hasCredential)
}

// listCommands returns the fields of spec and of its inner jobs that hold commands or arguments.
func listCommands(spec *pb.JobSpec) (commands []*[]string) {
	for _, r := range spec.GetRoles() {
		commands = append(commands, &r.Command, &r.Args)
	}
	service := spec.GetService()
	for _, probe := range []*pb.Probe{service.GetStartup(), service.GetReadiness(), service.GetLiveness()} {
		if probe != nil {
			commands = append(commands, &probe.Command)
		}
	}
	for _, inner := range subjobs.All(spec) {
		commands = append(commands, listCommands(inner)...)
	}
	return commands
}

func withoutCredentials(spec *pb.JobSpec) *pb.JobSpec {
	spec = proto.CloneOf(spec)
	for _, r := range subjobs.Roles(spec) {
		r.Env = nil
	}
	for _, command := range listCommands(spec) {
		*command = maskCommand(*command)
	}
	return spec
}

// maskCommand returns a copy of a command without the values of flags such as --api-key, variables such as HF_TOKEN,
// Authorization headers and the passwords in URLs. A word can be a shell script.
func maskCommand(words []string) []string {
	masked := slices.Clone(words)
	followsFlag := false
	for i, word := range words {
		switch isFlag := strings.HasPrefix(word, "-"); {
		case followsFlag && !isFlag: // vLLM accepts several keys
			masked[i] = hiddenValue
		case mayContainCredential(word):
			masked[i] = maskText(word)
			followsFlag = isCredentialFlag().MatchString(word)
		default:
			followsFlag = false
		}
	}
	return masked
}

func maskText(text string) string {
	text = credentialInText().ReplaceAllString(text, "${1}"+hiddenValue)
	text = prefixedCredential().ReplaceAllString(text, "${1}"+hiddenValue)
	return passwordInURL().ReplaceAllString(text, "${1}"+hiddenValue+"@")
}

// mayContainCredential spares a list of many jobs the regular expressions.
func mayContainCredential(word string) bool {
	parts := []string{"key", "token", "password", "KEY", "TOKEN", "PASSWORD", "Authorization", "wandb login", "@"}
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(word, part) })
}
