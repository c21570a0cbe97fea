package submit

import (
	"context"
	"crypto/rand"
	"fmt"

	"llmos/agent/envspec"
	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// addSecretVersions makes the versions of a role's secrets stand for their values in a build.
func (p *Preparer) addSecretVersions(ctx context.Context, r *environmentRequest) {
	if len(r.role.Secrets) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	list, _ := pb.NewSecretServiceClient(p.Cluster.Client).ListSecrets(ctx, &pb.ListSecretsRequest{}) // the versions are then unknown
	r.options.UnknownSecrets = map[string]string{}
	all := map[string]string{}
	for _, use := range r.role.Secrets {
		versions := secretVersions(list.GetSecrets(), r.queue(), use.Secret)
		all[use.Name] = envspec.Digest(use.Secret, versions)
		if use.Env {
			r.options.Variables[use.Name] = all[use.Name]
		}
		if len(versions) == 0 {
			r.options.UnknownSecrets[use.Name] = rand.Text()
			r.options.UnknownSecrets[envspec.SecretsVariable] = rand.Text()
		}
	}
	r.options.Variables[envspec.SecretsVariable] = envspec.Digest(all)
}

// secretVersions describes each secret with the given name that a job in queue could receive.
func secretVersions(secrets []*pb.SecretView, queue, name string) (versions []string) {
	for _, s := range secrets {
		isUsable := state.IsPersonalScope(s.Queue) || s.Queue == access.RootQueue || state.IsQueueWithin(queue, s.Queue)
		if s.Name == name && isUsable {
			versions = append(versions, fmt.Sprintf("%s %d %d", s.Queue, s.Version, s.SetMs))
		}
	}
	return versions
}
