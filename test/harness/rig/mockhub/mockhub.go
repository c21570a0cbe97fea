// Package mockhub serves local directories as the repositories of a Hugging Face hub. Like
// the real hub, it paginates listings and redirects the downloads of LFS files to another server.
package mockhub

import (
	"cmp"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

const pageSize = 3 // small, so that most listings have several pages

var (
	apiPattern  = regexp.MustCompile(`^/api/(?:models/|(datasets/))([^/]+/[^/]+)/(revision|tree)/(.+)$`)
	filePattern = regexp.MustCompile(`^/(datasets/)?([^/]+/[^/]+)/(resolve)/([^/]+)/(.+)$`)
)

// Repo describes one commit of a repository.
type Repo struct {
	ID     string // ORG/NAME or datasets/ORG/NAME
	Dir    string // the commit's files; symbolic links to files are followed
	Branch string // branch or tag that points to the commit; empty means main
	Token  string // if set, the repository is gated, and downloads need this token
}

// Hub is a running mock hub.
type Hub struct {
	URL string // the value for HF_ENDPOINT

	api, cdn  *httptest.Server
	mu        sync.Mutex
	revisions map[string]map[string]*commit // by repository ID, then by branch or commit
	downloads map[string]int
	intercept func(http.ResponseWriter, *http.Request) bool
}

type commit struct {
	Repo
	id    string
	files []entry
}

type entry struct {
	Type string   `json:"type"`
	Path string   `json:"path"`
	Size int64    `json:"size"`
	OID  string   `json:"oid"`
	LFS  *lfsInfo `json:"lfs,omitempty"`
}

type lfsInfo struct {
	OID         string `json:"oid"`
	Size        int64  `json:"size"`
	PointerSize int    `json:"pointerSize"`
}

// Start starts a hub without repositories on loopback.
func Start() *Hub { return StartOn("127.0.0.1") }

// StartOn starts a hub without repositories on a local IP address. Like httptest.NewServer, it panics
// if it cannot listen.
func StartOn(ip string) *Hub {
	h := &Hub{revisions: map[string]map[string]*commit{}, downloads: map[string]int{}}
	listen := func(cdn bool) *httptest.Server {
		l, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
		if err != nil {
			panic(err)
		}
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.serve(w, r, cdn) })
		s := &httptest.Server{Listener: l, Config: &http.Server{Handler: handler}}
		s.Start()
		return s
	}
	h.cdn, h.api = listen(true), listen(false)
	h.URL = h.api.URL
	return h
}

// Close stops the hub.
func (h *Hub) Close() {
	for _, s := range []*httptest.Server{h.api, h.cdn} {
		s.CloseClientConnections()
		s.Close()
	}
}

// Add adds a commit and returns its ID, which depends only on the files. The checksums are computed
// now, so a file that changes later is served as a corrupt file.
func (h *Hub) Add(repo Repo) (commitID string, err error) {
	c, id := &commit{Repo: repo}, sha1.New()
	err = fs.WalkDir(os.DirFS(repo.Dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		e := entry{Type: "directory", Path: name}
		if !d.IsDir() {
			e, err = describeFile(repo.Dir, name)
		}
		c.files = append(c.files, e)
		fmt.Fprintln(id, e.Path, e.OID)
		return err
	})
	if err != nil {
		return "", err
	}
	c.id = fmt.Sprintf("%x", id.Sum(nil))
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.revisions[repo.ID] == nil {
		h.revisions[repo.ID] = map[string]*commit{}
	}
	h.revisions[repo.ID][c.id], h.revisions[repo.ID][cmp.Or(repo.Branch, "main")] = c, c
	return c.id, nil
}

// describeFile computes the checksums of a file. Every file except a text file is an LFS file.
func describeFile(dir, name string) (entry, error) {
	f, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		return entry{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return entry{}, err
	}
	e, blob, lfs := entry{Type: "file", Path: name, Size: info.Size()}, sha1.New(), sha256.New()
	if slices.Contains([]string{".json", ".md", ".txt", ".py", ".gitattributes"}, path.Ext(name)) {
		fmt.Fprintf(blob, "blob %d\x00", e.Size)
		_, err = io.Copy(blob, f)
	} else {
		_, err = io.Copy(lfs, f)
		pointer := fmt.Sprintf("oid sha256:%x\nsize %d\n", lfs.Sum(nil), e.Size)
		fmt.Fprintf(blob, "blob %d\x00%s", len(pointer), pointer)
		e.LFS = &lfsInfo{fmt.Sprintf("%x", lfs.Sum(nil)), e.Size, len(pointer)}
	}
	e.OID = fmt.Sprintf("%x", blob.Sum(nil))
	return e, err
}

// Downloads returns the number of downloads of each file so far, by its path in the repository.
func (h *Hub) Downloads() map[string]int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.downloads)
}

// Intercept makes the hub call f first for every request, except after a redirect. If f returns true, f
// has handled the request.
func (h *Hub) Intercept(f func(http.ResponseWriter, *http.Request) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.intercept = f
}

func (h *Hub) serve(w http.ResponseWriter, r *http.Request, isCDN bool) {
	m := apiPattern.FindStringSubmatch(r.URL.Path)
	if m == nil {
		m = filePattern.FindStringSubmatch(r.URL.Path)
	}
	if m == nil {
		http.NotFound(w, r)
		return
	}
	var dir string
	if m[3] == "tree" {
		m[4], dir, _ = strings.Cut(m[4], "/")
	}
	h.mu.Lock()
	exists, c, intercept := h.revisions[m[1]+m[2]] != nil, h.revisions[m[1]+m[2]][m[4]], h.intercept
	h.mu.Unlock()
	token := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	fail := func(status int, code string) {
		if token == "" && (code == "RepoNotFound" || code == "GatedRepo") {
			status = http.StatusUnauthorized
		}
		w.Header().Set("X-Error-Code", code)
		http.Error(w, code, status)
	}
	switch {
	case isCDN && token != "":
		http.Error(w, "the token was sent to another server", http.StatusBadRequest)
	case !isCDN && intercept != nil && intercept(w, r):
	case !exists:
		fail(http.StatusNotFound, "RepoNotFound")
	case c == nil:
		fail(http.StatusNotFound, "RevisionNotFound")
	case m[3] == "revision":
		_ = json.NewEncoder(w).Encode(map[string]any{"id": m[2], "sha": c.id})
	case m[3] == "tree":
		recursive := strings.EqualFold(r.URL.Query().Get("recursive"), "true")
		listed := slices.DeleteFunc(slices.Clone(c.files), func(e entry) bool {
			name, below := strings.CutPrefix(e.Path, strings.TrimPrefix(dir+"/", "/"))
			return !below || !recursive && strings.Contains(name, "/")
		})
		if dir != "" && len(listed) == 0 {
			fail(http.StatusNotFound, "EntryNotFound")
			return
		}
		from, _ := strconv.Atoi(r.URL.Query().Get("cursor"))
		rest := listed[min(max(from, 0), len(listed)):]
		if len(rest) > pageSize {
			rest = rest[:pageSize]
			w.Header().Set("Link", fmt.Sprintf(`<%s%s?recursive=%t&cursor=%d>; rel="next"`, h.URL, r.URL.EscapedPath(), recursive, from+pageSize))
		}
		_ = json.NewEncoder(w).Encode(rest)
	case !isCDN && c.Token != "" && token != c.Token:
		fail(http.StatusForbidden, "GatedRepo")
	default:
		i := slices.IndexFunc(c.files, func(e entry) bool { return e.Type == "file" && e.Path == m[5] })
		if i < 0 {
			fail(http.StatusNotFound, "EntryNotFound")
			return
		}
		h.serveFile(w, r, c, c.files[i], isCDN)
	}
}

func (h *Hub) serveFile(w http.ResponseWriter, r *http.Request, c *commit, e entry, isCDN bool) {
	w.Header().Set("X-Repo-Commit", c.id)
	w.Header().Set("ETag", strconv.Quote(e.OID))
	if e.LFS != nil && !isCDN {
		w.Header().Set("X-Linked-Etag", strconv.Quote(e.LFS.OID))
		w.Header().Set("X-Linked-Size", strconv.FormatInt(e.Size, 10))
		http.Redirect(w, r, h.cdn.URL+r.URL.EscapedPath(), http.StatusFound)
		return
	}
	if r.Method == http.MethodGet {
		h.mu.Lock()
		h.downloads[e.Path]++
		h.mu.Unlock()
	}
	http.ServeFile(w, r, filepath.Join(c.Dir, e.Path))
}
