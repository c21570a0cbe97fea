package datacmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/transport/clienttransfer"
	"llmos/transport/extstore"
)

// This file reads a store outside the cluster directly, with this machine's credentials.

// maxListedStoredVersions limits how many versions a listing reads from a store.
const maxListedStoredVersions = 100

const storeFlagUsage = "read from the store at `LOCATION`, an s3:// URL or a directory, with this machine's credentials instead of through the cluster"

// storeFlags selects a store and a queue in the store.
type storeFlags struct{ location, queue string }

func (s *storeFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&s.location, "store", "", storeFlagUsage)
	cmd.Flags().StringVar(&s.queue, "store-queue", "", "with --store, the `QUEUE` in which the job ran (default: the queue named \"default\")")
}

// openStore opens the store at an s3:// URL or in a local directory.
func openStore(a *clibase.App, location string) (*extstore.Store, error) {
	if !strings.Contains(location, "://") {
		var err error
		if location, err = a.AbsPath(location); err != nil {
			return nil, err
		}
	}
	return extstore.Open(location)
}

// findInStore returns the newest stored version that ref selects.
func (p *pull) findInStore(ctx context.Context, kind *sourceKind, ref string) (*extstore.Store, *pb.StoredVersion, error) {
	q, err := kind.storeQuery(p, ref)
	if err != nil {
		return nil, nil, err
	}
	store, err := openStore(p.a, p.store)
	if err != nil {
		return nil, nil, err
	}
	q.Queue = cmp.Or(q.Queue, clibase.DefaultQueueName)
	found, err := store.Find(ctx, q, 1)
	if err != nil {
		return nil, nil, err
	}
	return store, found[0], nil
}

func (p *pull) pullFromStore(ctx context.Context, kind *sourceKind, ref string) error {
	store, v, err := p.findInStore(ctx, kind, ref)
	if err != nil {
		return err
	}
	if kind == artifactSource {
		p.result.Version = new(uint64(v.Number))
	}
	if !strings.Contains(ref, "@") && v.ArrayJobId != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT,
			"the newest version of %s has only the output of job %s, which is one index of an array",
			ref, clibase.SanitizeLine(v.ArrayJobId)).
			Hint("download each index by its version, such as %s@%d", ref, v.Number)
	}
	return p.pullParts(ctx, v.Parts, func(part *pb.StoredPart) clienttransfer.Source {
		return clienttransfer.Source{Read: store.PartReader(v, part)}
	})
}

func listStoredCheckpoints(ctx context.Context, a *clibase.App, s *storeFlags, f *clibase.OutputFormat, job string) error {
	store, err := openStore(a, s.location)
	if err != nil {
		return err
	}
	listing, err := store.List(ctx, extstore.Query{Queue: cmp.Or(s.queue, clibase.DefaultQueueName), Job: job}, maxListedStoredVersions)
	if err != nil {
		return err
	}
	for _, err := range listing.Unreadable {
		a.Eprintf("warning: skipped a checkpoint: %s\n", clibase.SanitizeLine(fault.From(err).Fault.Message))
	}
	found := listing.Versions
	return a.PrintResult(f, &pb.StoredVersions{Versions: found}, func() {
		t := &clibase.Table{Header: []string{"STEP", "JOB", "SAVED", "SIZE", "RANKS"},
			RightAligned: map[int]bool{0: true, 3: true, 4: true}}
		for _, v := range found {
			size := int64(0)
			for _, p := range v.Parts {
				size += p.SizeBytes
			}
			t.AddRow(clibase.PlainCell(fmt.Sprint(v.Number)), clibase.PlainCell(clibase.SanitizeLine(v.JobId)), clibase.PlainCell(clibase.FormatDuration(a.SinceUnixMilli(v.TimeMs))+" ago"), clibase.PlainCell(humanize.CompactBytes(size)), clibase.PlainCell(fmt.Sprint(len(v.Parts))))
		}
		a.PrintTable(t)
	})
}
