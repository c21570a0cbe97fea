package submit

import (
	"context"

	"llmos/agent/envspec"
	"llmos/server/jobinput"
)

// addSecretVersions makes the versions of a role's secrets stand for their values in a build.
func (p *Preparer) addSecretVersions(ctx context.Context, r *environmentRequest) error {
	if len(r.role.Secrets) == 0 {
		return nil
	}
	all := map[string]string{}
	for _, use := range r.role.Secrets {
		found, err := p.findEnvironment(ctx, r, jobinput.SecretPrefix+use.Secret)
		if err != nil {
			return err
		}
		var version []byte
		if inputs := found.GetBuildInputs(); len(inputs) > 0 {
			version = inputs[0].Digest
		}
		all[use.Name] = envspec.Digest(use.Secret, version)
		if use.Env {
			r.options.Variables[use.Name] = all[use.Name]
		}
	}
	r.options.Variables[envspec.SecretsVariable] = envspec.Digest(all)
	return nil
}
