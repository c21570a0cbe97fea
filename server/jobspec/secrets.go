package jobspec

import (
	"path"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/registryauth"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
)

// This file parses and validates the secrets that a role's tasks receive. Checking that a secret
// exists needs cluster state and is done elsewhere.

// Options that follow a secret name on the command line.
const (
	secretOptionEnv  = "env"
	secretOptionHide = "hide"
	secretOptionShow = "show"
)

const maxSecretNameBytes = limits.IDBytes

var (
	secretPattern = lazyregexp.New(`^[A-Za-z0-9_][A-Za-z0-9._-]*$`)
)

// parseSecretUse parses the command-line form NAME=SECRET, such as HF_TOKEN=hf-token. The suffix
// :env also sets an environment variable, and :show leaves the value unmasked in the log. :hide states the default.
func parseSecretUse(text string) (*pb.SecretUse, error) {
	name, rest, named := strings.Cut(text, "=")
	words := strings.Split(rest, ":")
	use, problem := &pb.SecretUse{Name: name, Secret: words[0]}, !named
	for _, word := range words[1:] {
		switch word {
		case secretOptionEnv:
			use.Env = true
		case secretOptionHide:
			use.Hide = true
		case secretOptionShow:
			use.Show = true
		default:
			problem = true
		}
	}
	if problem {
		return nil, invalidf("invalid secret reference %s", fault.Quoted(text)).
			Hint("use NAME=SECRET, such as HF_TOKEN=hf-token; append :env to also set an environment variable")
	}
	return use, nil
}

// ParseSecretUses parses a list of secrets in the form NAME=SECRET[:env][:show].
func ParseSecretUses(texts []string) (all []*pb.SecretUse, err error) {
	for _, text := range texts {
		use, err := parseSecretUse(text)
		if err != nil {
			return nil, err
		}
		all = append(all, use)
	}
	return all, nil
}

// isValidSecretReference reports whether text is NAME, QUEUE/NAME, or /NAME for a cluster-wide secret.
func isValidSecretReference(text string) bool {
	queue, name, hasQueue := strings.CutLast(text, "/")
	if !hasQueue {
		queue, name = "", text
	}
	return len(name) <= maxSecretNameBytes && secretPattern().MatchString(name) && (queue == "" || IsValidQueueName(queue))
}

// validateSecretUses returns the errors in the secrets of r. Field paths are relative to the role.
func validateSecretUses(r *pb.RoleSpec) (errs []*fault.Error) {
	if len(r.Secrets) > limits.Secrets {
		return []*fault.Error{invalidf("the role has %d secrets; the limit is %d", len(r.Secrets), limits.Secrets).At("secrets", 0)}
	}
	seen := map[string]bool{}
	for _, use := range r.Secrets {
		var e *fault.Error
		_, set := r.Env[use.GetName()]
		switch name := use.GetName(); {
		case len(name) > maxSecretNameBytes || !envPattern().MatchString(name):
			e = invalidf("invalid name %s for a secret in the task", fault.Quoted(name)).Hint("use letters, digits and _, and do not start with a digit; for example, HF_TOKEN")
		case seen[name]:
			e = invalidf("two secrets have the same name %s", name).Hint("rename one of the secrets")
		case use.Secret == "":
			e = invalidf("the entry does not specify a secret").Hint("use an entry such as %s: hf-token; to list the secrets, run: llmos secret ls", name)
		case !isValidSecretReference(use.Secret):
			e = invalidf("invalid secret name %s", fault.Quoted(use.Secret)).
				Hint("use NAME or QUEUE/NAME, such as hf-token or vision/hf-token")
		case path.Base(use.Secret) == registryauth.SecretName:
			e = invalidf("secret %s is only for pulling images", use.Secret).Hint("remove the entry; llmos uses the secret without it")
		case use.Hide && use.Show:
			e = invalidf("the secret is both hidden and shown in the log").Hint("remove one of the two options")
		case use.Env && taskconventions.IsReservedEnv(name):
			e = invalidf("environment variable %s is reserved by llmos and cannot be set from a secret", name).Hint("choose another name")
		case use.Env && set:
			e = invalidf("environment variable %s is set in both env and secrets", name).Hint("remove one of the two entries")
		}
		if seen[use.GetName()] = true; e != nil {
			errs = append(errs, e.At("secrets."+use.GetName(), 0))
		}
	}
	return errs
}
