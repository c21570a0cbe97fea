package submit

import (
	"context"

	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobinput"
)

// InputResolver returns the resolver that all jobs of the command share.
func (p *Preparer) InputResolver() *jobinput.Resolver {
	if p.resolver != nil {
		return p.resolver
	}
	reporter, clearProgress := p.Terminal.NewImportReporter(func(text string) { p.Notify("%s", text) })
	p.clearImportProgress = clearProgress
	p.resolver = &jobinput.Resolver{
		API:         p.Cluster.ClusterServiceClient,
		Reporter:    reporter,
		Timeout:     p.Timeout,
		HubEndpoint: p.getenv(importsource.EndpointEnv),
		DryRun:      p.DryRun,
		InTask:      p.Cluster.InTask,
	}
	return p.resolver
}

// PrepareInputs points the inputs of a job that are not artifacts at artifact versions.
func (p *Preparer) PrepareInputs(ctx context.Context, spec *pb.JobSpec) error {
	resolver := p.InputResolver()
	defer p.clearImportProgress()
	return resolver.Resolve(ctx, spec, p.Sources.Imports)
}
