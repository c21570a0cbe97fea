package importer

import (
	"cmp"
	"context"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
	"llmos/transport/chunk"
	"llmos/transport/objstore"
)

// This file downloads a repository from a Hugging Face hub, with the requests of the huggingface_hub
// library: it resolves the revision to a commit, lists the commit's tree, and downloads each file.

const (
	defaultHubEndpoint  = "https://huggingface.co"
	maxHubEndpointBytes = 256
	maxHubResponseBytes = 64 << 20
	maxHubPages         = 10_000
)

var (
	commitPattern   = lazyregexp.New(`^[0-9a-f]{40}$`)
	nextPagePattern = lazyregexp.New(`<([^>]*)>\s*;\s*rel="?next\b`)
	hubTokenPattern = lazyregexp.New(`^[!-~]*$`)
)

var errNoHubDirectory = fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the hub cannot list the directory").Hint("check the path")

// hubFile is an entry of the tree API.
type hubFile struct {
	Type, Path string
	Size       int64
	OID        string                // SHA-1 of the git blob, which is only a pointer for an LFS file
	LFS        *struct{ OID string } // SHA-256 of the content; nil if git stores the content
}

// origin identifies the file's data by the checksum that downloadFile verifies.
func (f hubFile) origin() string {
	if f.LFS != nil {
		return "sha256 " + f.LFS.OID
	}
	return "git " + f.OID
}

func (f hubFile) textBytes() int {
	if f.LFS != nil {
		return len(f.Path) + len(f.OID) + len(f.LFS.OID)
	}
	return len(f.Path) + len(f.OID)
}

// hubImport is a download from one repository.
type hubImport struct {
	downloadRequest
	endpoint *url.URL
	repo     importsource.Repo
}

// resolveHub resolves an hf:// URL to the files of one commit. operatorEndpoint is the hub that the
// node's operator configured, if any. That hub may be on the node itself.
func (r downloadRequest) resolveHub(ctx context.Context, operatorEndpoint string) (*Remote, error) {
	h, err := r.newHubImport(strings.TrimRight(operatorEndpoint, "/"))
	if err != nil {
		return nil, err
	}
	selection, err := h.selectFiles(ctx)
	if err != nil {
		return nil, h.describeError("", err)
	}
	files := selection.files
	c := &Remote{Source: h.source(selection), Selection: h.describe(selection)}
	c.GGUFFile = findGGUFModel(files, c.Selection.Directory, h.repo.Quantization)
	for _, f := range files {
		if c.Bytes += f.Size; c.Bytes < 0 {
			return nil, h.describeError("", h.notAHubError())
		}
	}
	c.Download = func(ctx context.Context, dest *chunk.Import) (string, error) {
		into := *h
		into.downloadRequest = h.into(dest)
		return h.repo.Name, into.downloadSelection(ctx, selection, c.Bytes)
	}
	return c, nil
}

// downloadSelection downloads the selected files into a directory that is named after the repository.
func (h *hubImport) downloadSelection(ctx context.Context, s hubSelection, totalBytes int64) error {
	files := make([]chunk.ImportFile, len(s.files))
	for i, f := range s.files {
		files[i] = chunk.ImportFile{Path: path.Join(h.repo.Name, f.Path), Size: f.Size, Origin: f.origin()}
	}
	err := h.downloadFiles(ctx, files, totalBytes, func(ctx context.Context, i int, onProgress func(have, total int64)) error {
		if err := h.downloadFile(ctx, s.commit, s.files[i], files[i].Path, onProgress); err != nil {
			return hubFileError{err, s.files[i].Path}
		}
		return nil
	})
	failed, _ := errors.AsType[hubFileError](err)
	return h.describeError(failed.path, cmp.Or(failed.error, err))
}

// hubFileError is the error of one file's download.
type hubFileError struct {
	error
	path string
}

func (r downloadRequest) newHubImport(operatorEndpoint string) (*hubImport, error) {
	repo, err := importsource.ParseRepo(r.URL)
	if err != nil {
		return nil, err
	}
	if len(r.SHA256) > 0 {
		return nil, invalidArgumentError("a checksum applies only to a single file, but %s is a repository", repo).Hint("omit --sha256; llmos verifies the hub's checksums")
	}
	address := cmp.Or(strings.TrimRight(r.hubEndpoint, "/"), operatorEndpoint, defaultHubEndpoint)
	endpoint, err := url.Parse(address)
	if err != nil || len(address) > maxHubEndpointBytes || endpoint.Scheme != "http" && endpoint.Scheme != "https" || endpoint.Host == "" || endpoint.User != nil || strings.ContainsAny(address, "?#") {
		return nil, invalidArgumentError("%s is not a valid hub address", importsource.EndpointEnv).Hint("use a URL such as https://hub.example.com, without a password or a query")
	}
	if r.hubToken = strings.TrimSpace(r.hubToken); !hubTokenPattern().MatchString(r.hubToken) {
		return nil, invalidArgumentError("the secret is not a Hugging Face access token").Hint("store only the token in the secret")
	}
	h := &hubImport{r, endpoint, repo}
	h.transport = hubTransport{h, r.selectTransport()}
	if address == operatorEndpoint {
		h.transport = hubTransport{h, operatorTransport}
	}
	h.explainStatus = h.explainHubStatus
	return h, nil
}

func (h *hubImport) isHubURL(u *url.URL) bool {
	return u.Scheme == h.endpoint.Scheme && u.Host == h.endpoint.Host
}

// hubTransport adds the token to the requests for the hub itself. An http.Client would also send the
// header to the hub's subdomains and other ports after a redirect.
type hubTransport struct {
	hub  *hubImport
	next http.RoundTripper
}

// RoundTrip implements http.RoundTripper.
func (t hubTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if t.hub.hubToken != "" && t.hub.isHubURL(req.URL) {
		req = req.Clone(req.Context())
		req.Header.Set("Authorization", "Bearer "+t.hub.hubToken)
	}
	return t.next.RoundTrip(req)
}

// explainHubStatus returns the error for a response in which the hub denies access or lacks the
// repository. Hugging Face responds with 401 to an anonymous request for an unknown repository.
func (h *hubImport) explainHubStatus(resp *http.Response) error {
	const tokenFix = "store an access token with llmos secret set QUEUE/hf-token, and pass --secret HF_TOKEN=hf-token to a job or --secret hf-token to llmos data push"
	status, code, page := resp.StatusCode, resp.Header.Get("X-Error-Code"), h.endpoint.String()+"/"+h.repo.Path()
	denied := status == http.StatusUnauthorized || status == http.StatusForbidden
	switch {
	case !h.isHubURL(resp.Request.URL) || !denied && status != http.StatusNotFound || code == "EntryNotFound":
		return nil
	case code == "RevisionNotFound":
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the repository has no revision %s", cmp.Or(h.repo.Revision, "main")).Hint("use a branch, a tag or a commit that %s lists", page)
	case code == "GatedRepo" && h.hubToken == "":
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the repository is gated").Hint("request access at %s; then %s", page, tokenFix)
	case code == "GatedRepo":
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the repository is gated, and the token does not grant access").Hint("request access at %s with the token's account, and check that the token is valid and can read gated repositories", page)
	case h.hubToken == "" && status != http.StatusForbidden:
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the repository does not exist or is private").Hint("check the name at %s; for a private repository, %s", page, tokenFix)
	case h.hubToken == "":
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the hub denied access").Hint("check that you can open %s; then %s", page, tokenFix)
	case denied && code != "RepoNotFound":
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the hub rejected the token").Hint("store a valid token that can read %s in the secret", page)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the repository does not exist, or the token cannot read it").Hint("check the name at %s, and the token's permissions", page)
}

func (h *hubImport) notAHubError() error {
	return invalidArgumentError("%s did not respond like a Hugging Face hub", h.endpoint).Hint("check %s", importsource.EndpointEnv)
}

// describeError adds the repository to an error, and the file if the error is specific to it.
func (h *hubImport) describeError(file string, err error) error {
	if err == nil {
		return nil
	}
	f, what := fault.From(err).Fault, h.repo.String()
	if file != "" && f.Kind != pb.ErrorKind_ERROR_KIND_DENIED {
		what = fmt.Sprintf("file %.300q of %s", file, what)
	}
	return fault.New(f.Kind, "cannot import %s: %s", what, f.Message).Hint("%s", f.Hint)
}

func (h *hubImport) apiURL(operation, revision string) string {
	kind := "models"
	if h.repo.Dataset {
		kind = "datasets"
	}
	return fmt.Sprintf("%s/api/%s/%s/%s/%s", h.endpoint, kind, h.repo.ID(), operation, revision)
}

// getJSON passes an API response to decode, and returns the URL of the next page, or "". It calls decode again
// for each retry.
func (h *hubImport) getJSON(ctx context.Context, address string, decode func(*hubReply) error) (next string, err error) {
	err = h.retrier.run(ctx, func() (bool, error) {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
		if err != nil {
			return false, err
		}
		resp, err := h.send(req)
		if err != nil {
			return false, err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			err = invalidArgumentError("the hub responded with status %d", resp.StatusCode).Hint("check the repository and %s", importsource.EndpointEnv)
			if objstore.IsTransientStatus(resp.StatusCode) {
				err = retryableError{err, retryAfter(resp.Header)}
			}
			return false, err
		}
		reply := newHubReply(resp.Body)
		if err := decode(reply); errors.Is(err, errInvalidReply) {
			return false, cmp.Or(reply.readErr, h.notAHubError())
		} else if err != nil {
			return false, err
		}
		if link := nextPagePattern().FindStringSubmatch(strings.Join(resp.Header.Values("Link"), ",")); link != nil {
			page, err := url.Parse(link[1])
			if err != nil {
				return false, h.notAHubError()
			}
			// A mirror may link to the hub behind it, so only the cursor in the query is used.
			at := *resp.Request.URL
			at.RawQuery = page.RawQuery
			next = at.String()
		}
		return false, nil
	})
	return next, err
}

// listFiles returns the files of a commit in dir. The result is empty if dir is not a directory.
func (h *hubImport) listFiles(ctx context.Context, commit, dir string, recursive bool) (files []hubFile, err error) {
	next := h.apiURL("tree", commit)
	if dir != "" {
		next += "/" + url.PathEscape(dir)
		// The commit exists, so status 404 refers to the directory.
		lister := *h
		lister.explainStatus = func(resp *http.Response) error {
			if resp.StatusCode == http.StatusNotFound {
				return errNoHubDirectory
			}
			return lister.explainHubStatus(resp)
		}
		h = &lister
	}
	next += fmt.Sprintf("?recursive=%t&expand=false", recursive)
	tooLarge := invalidArgumentError("the repository has too many files; the limit is %d files and %d MiB of names", maxBucketObjects, maxListingBytes>>20).
		Hint("select a directory, as in hf://%s/DIRECTORY", h.repo.Path())
	var budget listingBudget
	addFile := func(f hubFile) error {
		switch {
		case !budget.add(f.Type == "file", f.textBytes()):
			return tooLarge
		case f.Type != "file":
			return nil
		case f.textBytes() > maxHubEntryBytes || !isSafeHubPath(f.Path) || f.Size < 0:
			return invalidArgumentError("the hub lists a file with the unsafe path %.200q or an invalid size", f.Path).Hint("use another revision or hub")
		}
		files = append(files, f)
		return nil
	}
	for pages := 0; next != ""; pages++ {
		if pages == maxHubPages {
			return nil, tooLarge
		}
		budgetBefore := budget
		next, err = h.getJSON(ctx, next, func(page *hubReply) error {
			budget = budgetBefore // a retry reads the page again
			files = files[:budget.files]
			return page.forEachEntry(addFile)
		})
		if pages == 0 && errors.Is(err, errNoHubDirectory) {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
	}
	return files, nil
}

func isSafeHubPath(path string) bool {
	for part := range strings.SplitSeq(path, "/") {
		if part == "" || part == "." || part == ".." || len(part) > maxFileNameBytes || strings.ContainsAny(part, "\x00\\") {
			return false
		}
	}
	return true
}

// downloadFile downloads one file to the path to, and verifies the checksum in the listing.
func (h *hubImport) downloadFile(ctx context.Context, commit string, f hubFile, to string, onProgress func(have, total int64)) error {
	r := h.downloadRequest
	r.URL = fmt.Sprintf("%s/%s/resolve/%s/%s", h.endpoint, h.repo.Path(), commit, (&url.URL{Path: f.Path}).EscapedPath())
	file := &fileDownload{request: r, path: to, listed: true, maxBytes: f.Size, open: r.openHTTPRange, onProgress: onProgress}
	const hint = "run the command again; if the error persists, the hub has a corrupt copy"
	if err := file.run(ctx); errors.Is(err, errLargerThanListed) {
		return invalidArgumentError("the file is larger than the %d bytes that the hub lists", f.Size).Hint(hint)
	} else if err != nil {
		return err
	}
	sum, want := sha1.New(), f.OID
	if f.LFS != nil {
		sum, want = sha256.New(), f.LFS.OID
	} else {
		fmt.Fprintf(sum, "blob %d\x00", f.Size)
	}
	if err := hashFile(sum, h.dest.Path(to)); err != nil {
		return err
	}
	if got := hex.EncodeToString(sum.Sum(nil)); got != want {
		return invalidArgumentError("the checksum is %s, but the hub lists %.64q", got, want).Hint(hint)
	}
	return nil
}
