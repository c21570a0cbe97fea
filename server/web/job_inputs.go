package web

import (
	"context"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/jobinput"
	"llmos/transport"
)

// resolveInputs points the hf://, s3:// and checkpoint inputs of a job file at artifact versions.
func (ah *apiHandler) resolveInputs(ctx context.Context, a *apiRequest, report jobinput.Reporter) error {
	spec := a.file.Spec
	imports := a.file.Imports()
	if !jobinput.NeedsResolution(spec, imports) {
		return nil
	}
	// An import keeps the request open, so the request counts as a stream.
	who, _ := transport.PeerIdentity(ctx)
	release, err := ah.streams.acquire(who.MemberID)
	if err != nil {
		return err
	}
	defer release()
	resolver := &jobinput.Resolver{
		API:      ah.cluster(),
		Reporter: report,
		Timeout:  callTimeout,
		DryRun:   a.route.fullMethod != pb.ClusterService_SubmitJob_FullMethodName,
		InTask:   a.Header.Get(compat.TaskMetadataKey) != "",
	}
	if spec.Queue == "" && !resolver.InTask {
		spec.Queue, err = jobinput.DefaultQueue(ctx, ah.services)
		if err != nil {
			return err
		}
	}
	how := jobinput.Submission{HasRequestID: a.Header.Get("Idempotency-Key") != "" || a.URL.Query().Has("request_id")}
	if err := resolver.CheckBeforeImport(ctx, spec, imports, how); err != nil {
		return err
	}
	if err := resolver.Resolve(ctx, spec, imports); err != nil {
		return err
	}
	for _, inner := range subjobs.All(spec) {
		if err := resolver.Resolve(ctx, subjobs.Derive(spec, inner), imports); err != nil {
			return err
		}
	}
	return nil
}

// importWarnings is a jobinput.Reporter that keeps the warnings for the response.
type importWarnings struct{ warnings []string }

func (r *importWarnings) Warn(text string)  { r.warnings = append(r.warnings, text) }
func (*importWarnings) Note(string)         {}
func (*importWarnings) Progress(_, _ int64) {}
