package datacmd

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
)

const transferRedrawInterval = 100 * time.Millisecond

// dataPushFlags holds the flags of `llmos data push`.
type dataPushFlags struct {
	dataFlags
	queue, sourceURL string
	secret           string
	sha256           sha256Flag
	exclude          []string
	replicaCount     int32
}

func dataPushCommand(a *clibase.App) *cobra.Command {
	var p dataPushFlags
	cmd := &cobra.Command{
		Use: "push PATH NAME[:TAG]", Short: "Upload a file or directory as a new artifact version",
		Long: `Upload a local file or directory as a new version of an artifact. llmos stores the files on a node
that has free disk space, and then replicates the files to a second node.

The upload skips files that the cluster already has, and follows the symbolic links that lead out
of PATH. To resume an interrupted upload, run the same command again. The upload omits credentials
such as .env and .ssh, and names them. To include such a file, use --exclude '!NAME'.

With --from, you omit PATH, and a node downloads the data directly from one of these sources:
  https://HOST/FILE                               a single file, over HTTP or HTTPS
  s3://BUCKET/PREFIX?endpoint=https://HOST:PORT   all objects under an S3 prefix
  hf://ORG/NAME[@REVISION]                        a Hugging Face model, without duplicate weights
  hf://datasets/ORG/NAME[@REVISION]               a Hugging Face dataset
  hf://[datasets/]ORG/NAME[@REVISION]/PATH        a directory, a file or a pattern; ** is all files

S3 downloads use the node's credentials if you are an operator of the whole cluster. If you are not
a cluster operator, the S3 objects must be public.`,
		Example: "  llmos data push ./llama llama:v3\n" +
			"  llmos data push ./corpus corpus --exclude '*.log'\n" +
			"  llmos data push --from https://example.com/corpus.txt corpus",
		Args: func(cmd *cobra.Command, args []string) error {
			if p.sourceURL != "" && len(p.exclude) > 0 {
				return clibase.InvalidInputf("--exclude applies only to local files and cannot be used with --from").Hint("to download fewer objects, use a longer prefix in the --from URL")
			}
			if p.secret != "" && !importsource.IsHub(p.sourceURL) {
				return clibase.InvalidInputf("--secret applies only to a Hugging Face import").
					Hint("omit --secret, or use --from hf://ORG/NAME")
			}
			if p.sourceURL != "" {
				return clibase.RequireArgCount(1, 1, "only the artifact name when --from is set")(cmd, args)
			}
			return clibase.RequireArgCount(2, 2, "a file or directory, and an artifact name")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error { return pushArtifact(cmd.Context(), a, &p, args) },
	}
	p.addFlags(cmd)
	cmd.Flags().StringVar(&p.queue, "queue", "",
		"give a new artifact to `QUEUE` and its child queues; / shares it with all queues (default: your default queue)")
	cmd.Flags().StringVar(&p.sourceURL, "from", "", "have a node download the data from this HTTP, HTTPS, S3 or Hugging Face `URL` instead of uploading local files")
	cmd.Flags().StringVar(&p.secret, "secret", "", "with --from hf://..., authenticate with the access token in the secret `NAME`")
	cmd.Flags().Var(&p.sha256, "sha256", "push a single local or downloaded file only if the file has this SHA-256 `CHECKSUM`")
	cmd.Flags().Int32Var(&p.replicaCount, "copies", 0, "store the artifact version on `N` nodes (default: 2)")
	cmd.Flags().StringArrayVar(&p.exclude, "exclude", nil, "skip files that match `PATTERN`, in .gitignore syntax (repeatable)")
	return cmd
}

func pushArtifact(ctx context.Context, a *clibase.App, p *dataPushFlags, args []string) error {
	ref, err := parseArtifactArg(args[len(args)-1])
	if err != nil {
		return err
	}
	if ref.Version != 0 || len(ref.ManifestSha256) > 0 {
		return clibase.InvalidInputf("cannot push to %s: artifact versions are immutable", args[len(args)-1]).Hint("push to %s or %s:TAG; llmos numbers the new version", ref.Name, ref.Name)
	}
	s, err := a.OpenSession(ctx, &p.conn)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	if err := s.CheckReachable(ctx, p.conn.Timeout); err != nil {
		return err
	}
	if err := checkArtifactQueue(ctx, s, p.conn.Timeout, ref.Name, p.asQueue, p.queue); err != nil {
		return err
	}
	bar := NewTransferProgressBar(a)
	defer bar.Clear()
	req := &pb.PublishArtifactRequest{Name: ref.Name, Tag: ref.Tag, AsQueue: p.asQueue, Queue: p.queue, Copies: p.replicaCount}
	if req.Queue == "" && req.AsQueue == "" {
		req.Queue = s.ContextQueue()
	}
	var unreadable []*dirtree.EntryError
	if p.sourceURL != "" {
		err = importArtifactFromURL(ctx, a, s, p, req, bar)
	} else {
		unreadable, err = uploadLocalFiles(ctx, a, s, p, args[0], req, bar)
	}
	if err != nil {
		return s.DiagnoseError(err)
	}
	if len(unreadable) > 0 {
		req.Tag = ""
	}
	resp, err := s.PublishArtifact(ctx, req)
	if err != nil {
		return s.DiagnoseError(err)
	}
	bar.Clear()
	err = a.PrintResult(&p.output, resp, func() { a.Printf("%s@%d\n", ref.Name, resp.Version) })
	if err != nil || len(unreadable) == 0 {
		return err
	}
	return clibase.InvalidInputf("%s@%d lacks %s, and has no tag", ref.Name, resp.Version,
		humanize.Plural(len(unreadable), "unreadable path")).
		Hint("grant access with chmod u+rX, or skip the paths with --exclude, and push again")
}

// uploadLocalFiles uploads the files at path to a node, and records the node, manifest digest and
// source in req. It returns the entries that it could not read.
func uploadLocalFiles(
	ctx context.Context, a *clibase.App, s *clibase.Session, p *dataPushFlags, path string, req *pb.PublishArtifactRequest,
	bar *transferProgressBar,
) (unreadable []*dirtree.EntryError, err error) {
	if path, err = a.AbsPath(path); err != nil {
		return nil, err
	}
	path = filepath.Clean(path)
	filter, err := newPushFilter(p.exclude)
	if err != nil {
		return nil, err
	}
	list, err := clienttransfer.ListPush(ctx, path, req.Name, filter.omits)
	if err != nil {
		return nil, err
	}
	files, err := list.Hash(ctx, bar.ReadCounter())
	if err != nil {
		return nil, clienttransfer.WrapPushError(path, err)
	}
	if err := rejectExcludedFile(path, files, p.exclude); err != nil {
		return nil, err
	}
	if err := verifyLocalChecksum(ctx, path, files, p.sha256); err != nil {
		return nil, err
	}
	bar.Clear()
	filter.reportCredentials(a)
	for _, omitted := range list.Omitted {
		a.EprintData("not uploading %s: %v\n", clibase.SanitizeLine(omitted.Path), omitted.Err)
	}
	_, err = SendLocalFiles(ctx, s, path, files, req, bar)
	return list.Unreadable(), err
}

// SendLocalFiles sends the files that were read from path to a node, and records the node, manifest
// digest and source in req. It returns the number of bytes of file data that it sent.
func SendLocalFiles(ctx context.Context, s *clibase.Session, path string, files *chunk.LocalFiles, req *pb.PublishArtifactRequest, bar *transferProgressBar) (sent int64, err error) {
	d := files.Manifest().Digest()
	host, _ := os.Hostname()
	req.ManifestSha256, req.Source = d[:], strings.ToValidUTF8(host+":"+path, "?")
	isSnapshot := req.KeepMs > 0
	err = clienttransfer.RetryTransient(ctx, func() error {
		to, err := s.PreparePush(ctx, &pb.PreparePushRequest{Name: req.Name, AsQueue: req.AsQueue, Queue: req.Queue,
			ManifestSha256: d[:], SizeBytes: files.Manifest().DiskUsage(), Incremental: true})
		if err != nil {
			return err
		}
		// A node that already stores the content verifies its copy and requests only the corrupt chunks.
		// A snapshot skips that, because the job's tasks verify it.
		if req.NodeId = to.NodeId; to.Held && isSnapshot {
			return nil
		}
		stream, err := s.SendContent(ctx)
		if err != nil {
			return err
		}
		var moved atomic.Int64
		_, err = clienttransfer.SendContent(ctx, stream, to.NodeId, files, s.Creds, func(p clienttransfer.Progress) { moved.Store(p.Moved); bar.update(p) })
		sent += moved.Load()
		return clienttransfer.WrapPushError(path, err)
	})
	return sent, err
}

// findVersion returns the version that ref names, and the list of the artifact's versions.
func findVersion(
	ctx context.Context, s *clibase.Session, timeout time.Duration, ref *pb.ArtifactRef, queue string,
) (*pb.ListArtifactsResponse, *pb.ArtifactVersion, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	list, err := ListArtifacts(ctx, s, ref.Name, queue)
	if err != nil {
		return nil, nil, s.DiagnoseError(err)
	}
	v := FindArtifactVersion(list.Artifacts[0], ref)
	if v == nil {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no artifact version %s", jobspec.FormatArtifact(ref)).
			Hint("to list the versions, run: llmos data ls %s", ref.Name)
	}
	return list, v, nil
}

// ReadWrittenFiles returns the stored files that a task has written.
func ReadWrittenFiles(
	ctx context.Context, s *clibase.Session, timeout time.Duration, ref *pb.ArtifactRef, queue string,
) (*dirtree.Tree, error) {
	list, v, err := findVersion(ctx, s, timeout, ref, queue)
	if err != nil {
		return nil, err
	}
	tree, err := ReadVersion(ctx, s, v, queue, list.Index, dirtree.ReadWrittenFiles)
	if err != nil {
		return nil, s.DiagnoseError(err)
	}
	return tree.Select(func(e *dirtree.Entry) bool {
		return e.Path != taskconventions.WrittenPackagesDir && e.Mode&dirtree.ModeDeleted == 0
	}), nil
}

// ReadVersion returns the entries of a version that exists at the given state index.
func ReadVersion(
	ctx context.Context, s *clibase.Session, v *pb.ArtifactVersion, queue string, index uint64,
	read func(dirtree.Content) (*dirtree.Tree, error),
) (*dirtree.Tree, error) {
	content, err := clienttransfer.OpenRemote(ctx, v.ManifestSha256, versionSource(s, v, queue, index))
	if err != nil {
		return nil, err
	}
	return read(content)
}

func versionSource(s *clibase.Session, v *pb.ArtifactVersion, queue string, index uint64) clienttransfer.Source {
	exact := &pb.ArtifactRef{Name: v.Artifact, Version: v.Version, ManifestSha256: v.ManifestSha256}
	return clusterSource(s, &pb.ReadContentRequest{Artifact: exact, AsQueue: queue, Index: index})
}

type contentStream = grpc.ServerStreamingClient[pb.ContentPart]

// clusterSource reads the content that base names, over direct connections where possible.
func clusterSource(s *clibase.Session, base *pb.ReadContentRequest) clienttransfer.Source {
	source := clienttransfer.Source{Creds: s.Creds, Version: base.Artifact}
	source.Read = func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (contentStream, error) {
		req := proto.CloneOf(base)
		req.Manifest = manifest
		req.Chunks = chunks
		return s.ReadContent(ctx, req)
	}
	source.Offer = func(ctx context.Context) (contentStream, error) {
		req := proto.CloneOf(base)
		req.Direct = true
		return s.ReadContent(ctx, req)
	}
	return source
}

// Download creates or updates the file or directory dest, and shows the progress. With deletesOthers, it removes the
// local files that the tree lacks.
func Download(ctx context.Context, a *clibase.App, tree *dirtree.Tree, dest string, deletesOthers bool) error {
	bar := NewTransferProgressBar(a)
	var compared atomic.Int64
	o := clienttransfer.PullOptions{Delete: deletesOthers, OnProgress: bar.update}
	o.OnCompared = func(n int64) { bar.setText("comparing: " + humanize.CompactBytes(compared.Add(n))) }
	err := clienttransfer.Pull(ctx, tree, dest, o)
	bar.Clear()
	var outerLinks []string
	for _, e := range tree.Entries {
		if e.IsSymlink() && !dirtree.IsInnerLink(e.Path, e.Link) {
			outerLinks = append(outerLinks, e.Path)
		}
	}
	if err == nil && len(outerLinks) > 0 {
		const maxPathsShown = 10
		a.EprintData("note: symbolic links lead out of the directory: %s\n",
			clibase.SanitizeLine(humanize.TruncatedList(outerLinks, maxPathsShown)))
	}
	return err
}

// FindArtifactVersion returns the newest version in view that matches ref, or nil.
func FindArtifactVersion(view *pb.ArtifactView, ref *pb.ArtifactRef) *pb.ArtifactVersion {
	number := ref.Version
	for _, tag := range view.GetArtifact().GetTags() {
		if ref.Tag != "" && tag.Name == ref.Tag {
			number = tag.Version
		}
	}
	for _, v := range view.GetVersions() {
		if number > 0 && v.Version != number || number == 0 && ref.Tag != "" {
			continue
		}
		if bytes.HasPrefix(v.ManifestSha256, ref.ManifestSha256) {
			return v
		}
	}
	return nil
}

// transferProgressBar shows the progress of a transfer if standard error is a terminal.
type transferProgressBar struct {
	a         *clibase.App
	mu        sync.Mutex
	lastDraw  time.Time
	startTime time.Time // time of the first progress update
	visible   bool
}

// NewTransferProgressBar returns a progress bar for an upload or a download.
func NewTransferProgressBar(a *clibase.App) *transferProgressBar { return &transferProgressBar{a: a} }

func (b *transferProgressBar) update(p clienttransfer.Progress) {
	b.mu.Lock()
	if b.startTime.IsZero() {
		b.startTime = b.a.Now()
	}
	took := b.a.Now().Sub(b.startTime)
	b.mu.Unlock()
	b.setText(formatTransferProgress(p, took))
}

// restart makes the next update the start of a new transfer.
func (b *transferProgressBar) restart() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.startTime = time.Time{}
}

// ReadCounter returns a function that adds to the shown number of bytes that were read from disk.
func (b *transferProgressBar) ReadCounter() func(bytes int64) {
	var read atomic.Int64
	return func(n int64) { b.setText("reading: " + humanize.CompactBytes(read.Add(n))) }
}

func (b *transferProgressBar) setText(text string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if now := b.a.Now(); b.a.ErrTTY && now.Sub(b.lastDraw) >= transferRedrawInterval {
		b.lastDraw, b.visible = now, true
		b.a.Eprintf("\r\x1b[K%s", clibase.TruncateText(text, b.a.TerminalWidth()-1))
	}
}

func (b *transferProgressBar) Clear() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.visible {
		b.visible = false
		b.a.Eprintf("\r\x1b[K")
	}
}

// formatTransferProgress formats a progress line, such as "━━━━──── 1.2Gi of 2.6Gi,
// 340Mi/s, 71 % on the wire, 4s left".
func formatTransferProgress(p clienttransfer.Progress, took time.Duration) string {
	text := humanize.CompactBytes(p.Bytes)
	if p.Total > 0 {
		text = clibase.RenderGauge(p.Bytes, p.Total) + " " + text + " of " + humanize.CompactBytes(p.Total)
	}
	if took < time.Second || p.Moved == 0 {
		return text
	}
	rate := float64(p.Moved) / took.Seconds()
	text += ", " + clibase.FormatByteRate(int64(rate)) + "/s"
	if p.Wire < p.Moved {
		text += fmt.Sprintf(", compressed to %d%%", 100*p.Wire/p.Moved)
	}
	if p.Total > p.Bytes {
		text += ", " + clibase.FormatDuration(time.Duration(float64(p.Total-p.Bytes)/rate*float64(time.Second))) + " left"
	}
	return text
}
