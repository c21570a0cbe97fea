package api

import (
	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/registryauth"
	"llmos/proto/util/textfile"
	"llmos/server/keyring"
)

// prepareRegistryLogins validates a new value of the secret registry-auth, and returns the value to store. old may be nil.
func (s *secretService) prepareRegistryLogins(req *pb.SetSecretRequest, old *pb.Secret) ([]byte, error) {
	const hint = "to store a login, run: llmos secret login REGISTRY --queue QUEUE --username USER"
	invalid := func(format string, args ...any) error {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...).Hint(hint).At("value", 0)
	}
	if req.Queue == PersonalQueue {
		return nil, invalid("registry logins belong to a queue, so %s cannot be a personal secret", req.Name)
	}
	text, err := textfile.Normalize(req.Value)
	if err != nil {
		return nil, invalid("the value of secret %s is not a text file", req.Name)
	}
	logins, err := registryauth.Parse(text)
	if err != nil {
		return nil, invalid("the value of secret %s is %w", req.Name, err)
	}
	if !logins.HasLogins() {
		return nil, invalid("the value of secret %s has no password or token; llmos does not run credential helpers", req.Name)
	}
	if old == nil || !req.KeepOtherLogins {
		return logins.Encode(), nil
	}
	stored, err := unsealSecret(s.server.KeyManager(), old)
	if err != nil {
		return nil, err
	}
	earlier, err := registryauth.Parse(stored)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "secret %s exists, and is %w", req.Name, err).
			Hint("to delete the secret, run: llmos secret rm %s", secretArguments(old.Queue, old.Name))
	}
	return earlier.With(logins).Encode(), nil
}

// AddRegistryRights completes a request with the logins of its queue, and with the hosts that the import must not reach.
func AddRegistryRights(req *pb.ImportImageRequest, st *state.State, keys *keyring.Manager, serverHosts func() []string) (err error) {
	if req.Confined {
		req.ClusterHosts = listClusterHosts(st, serverHosts())
	}
	if logins := access.FindSecret(st, req.Queue, registryauth.SecretName); logins != nil {
		req.RegistryLogins, err = unsealSecret(keys, logins)
	}
	return err
}
