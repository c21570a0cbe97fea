package cli

import (
	"context"

	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobinput"
)

// inputResolver returns the resolver that all jobs of the command share.
func (p *jobPreparer) inputResolver() *jobinput.Resolver {
	if p.resolver != nil {
		return p.resolver
	}
	p.importBar = p.a.newTransferProgressBar()
	p.resolver = &jobinput.Resolver{
		API:         p.s.ClusterServiceClient,
		Reporter:    &importReporter{bar: p.importBar, print: func(text string) { p.notify("%s", text) }},
		Timeout:     p.timeout,
		HubEndpoint: p.a.getenv(importsource.EndpointEnv),
		DryRun:      p.dryRun,
		InTask:      p.s.taskSocket != "",
	}
	return p.resolver
}

// prepareInputs points the inputs of a job that are not artifacts at artifact versions.
func (p *jobPreparer) prepareInputs(ctx context.Context, spec *pb.JobSpec) error {
	resolver := p.inputResolver()
	defer p.importBar.clear()
	return resolver.Resolve(ctx, spec, p.flags.imports)
}
