package api

import (
	"context"
	"net"
	"slices"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// This file authorizes imports, and verifies the source that a caller claims for imported content.

// authorizeImport checks the queue of an import, and sets the hub token from the named secret. A secret
// needs the right to submit jobs, because a job of the queue could read the secret anyway.
func (s *clusterService) authorizeImport(ctx context.Context, req *pb.FetchContentRequest, node *pb.Node) (err error) {
	req.HubToken = nil
	queue, err := auth.ResolveActingQueue(ctx, req.AsQueue, access.UseData)
	switch {
	case req.AsInput && err != nil:
		return err
	case req.Secret == "" && err != nil:
		req.AsQueue = "" // the import needs no queue, but then reuses no files
	case req.AsInput || req.Secret == "":
		req.AsQueue = queue
	}
	if req.Secret == "" {
		return nil
	}
	if req.AsQueue, err = auth.ResolveActingQueue(ctx, req.AsQueue, access.SubmitJobs); err != nil {
		return err
	}
	backend, hasKeys := s.b.(SecretsBackend)
	switch {
	case !state.NodeAllowsQueue(node, req.AsQueue):
		return permissionDenied("node %s cannot receive a secret of queue %s, because the node is limited to other queues", node.Name, req.AsQueue).
			Hint("set --as-queue to the queue of the artifact")
	case !hasKeys || !importsource.IsHub(req.Url):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "only a Hugging Face import can use a secret").Hint("omit the secret")
	case !access.IsValidSecretName(req.Secret):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid secret name %.80q", req.Secret).Hint("use the secret's name without the queue, such as hf-token; select the queue with --as-queue")
	}
	secret := access.FindSecret(s.b.LocalState(), req.AsQueue, req.Secret)
	if caller := auth.FromContext(ctx); caller.TaskID() == "" {
		own := access.FindPersonalSecret(s.b.LocalState(), caller.UserID(), caller.UserRecord().Limit(), req.AsQueue, req.Secret)
		if own != nil {
			secret = own
		}
	}
	if secret == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "queue %s and its parent queues have no secret %s", req.AsQueue, req.Secret).
			Hint("to create the secret, run: llmos secret set %s < FILE", access.SecretPath(req.AsQueue, req.Secret))
	}
	req.HubToken, err = decryptSecret(backend.KeyManager(), secret)
	return err
}

// verifyImportSource returns an error if req claims a verified source that the node does not confirm.
// Jobs reuse a version by its source, so a push must not be able to imitate an import.
func verifyImportSource(ctx context.Context, agent pb.AgentServiceClient, req *pb.PublishArtifactRequest) error {
	if !strings.HasPrefix(req.Source, importsource.VerifiedPrefix) {
		return nil
	}
	callCtx, cancel := context.WithTimeout(ctx, statTimeout)
	defer cancel()
	stat, err := agent.StatContent(callCtx, &pb.StatContentRequest{ManifestSha256: req.ManifestSha256, UploaderId: importsource.ProofID(uploaderID(ctx), req.Source)})
	if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return fault.Crossed(err, false)
	}
	if !stat.GetUploaderVerified() {
		return permissionDenied("the node did not import this content from the given source").Hint("use a source that does not start with %q", importsource.VerifiedPrefix)
	}
	return nil
}

// listClusterHosts returns FetchContentRequest.cluster_hosts. A node that reports its addresses is not listed
// by name, which saves the importing node a lookup.
func listClusterHosts(st *state.State, serverHosts []string) []string {
	hosts := slices.Clone(serverHosts)
	for n := range st.Nodes() {
		hosts = append(hosts, n.Addresses...)
		hosts = append(hosts, n.RanksHost)
		if host, _, _ := net.SplitHostPort(n.Addr); len(n.Addresses) == 0 || n.BehindNat || net.ParseIP(host) != nil {
			hosts = append(hosts, host)
		}
	}
	slices.Sort(hosts)
	return slices.DeleteFunc(slices.Compact(hosts), func(host string) bool { return host == "" })
}
