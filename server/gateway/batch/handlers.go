package batch

import (
	"encoding/json"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"llmos/server/gateway/openai"
)

const (
	maxCreateBodyBytes   = 1 << 20 // body of a request to create a batch
	maxFormFieldBytes    = 1 << 10 // multipart form field other than the file
	maxFilenameBytes     = 255
	filePageSize         = 10_000 // page sizes match OpenAI's
	defaultBatchPageSize = 20
	maxBatchPageSize     = 100
)

// HandlesPath reports whether path belongs to the Files or Batch API.
func HandlesPath(path string) bool {
	for _, of := range [...]string{"/v1/files", "/v1/batches"} {
		if rest, ok := strings.CutPrefix(path, of); ok && (rest == "" || rest[0] == '/') {
			return true
		}
	}
	return false
}

// routeRequest dispatches a request from the API key whose ID is owner. A returned *openai.Error
// has not been sent to the client yet. Any other error means that the client has disconnected.
func (s *Server) routeRequest(w http.ResponseWriter, r *http.Request, owner string) error {
	parts := strings.Split(strings.TrimPrefix(r.URL.Path, "/v1/"), "/")
	shape, id := parts[0], ""
	if len(parts) > 1 {
		parts[1], id = "ID", parts[1]
		shape = strings.Join(parts, "/")
	}
	switch r.Method + " " + shape {
	case "GET files", "GET batches":
		return s.handleList(w, r, owner, shape)
	case "POST files":
		return s.handleUpload(w, r, owner)
	case "POST batches":
		return s.handleCreateBatch(w, r, owner)
	case "GET files/ID", "DELETE files/ID", "GET files/ID/content":
		if storeID := openai.StoreIDFromObjectID(openai.FileIDPrefix, id); storeID != "" && storeID != s.storeID {
			return s.forwardToPeers(w, r, id, nil)
		}
		return s.handleFile(w, r.Method, owner, id, len(parts) > 2)
	case "GET batches/ID", "POST batches/ID/cancel":
		if storeID := openai.StoreIDFromObjectID(openai.BatchIDPrefix, id); storeID != "" && storeID != s.storeID {
			return s.forwardToPeers(w, r, id, nil)
		}
		return s.handleBatch(w, owner, id, len(parts) > 2)
	}
	return &openai.Error{Status: 404, Type: openai.TypeInvalidRequest, Message: "unknown endpoint " + r.Method + " " + r.URL.Path + "; use the endpoints of the OpenAI Files and Batch APIs"}
}

// notFoundError returns the error for a file or batch ID that does not exist or belongs to another
// key.
func notFoundError(id string) error {
	action, list := "file", "files.list"
	if strings.HasPrefix(id, openai.BatchIDPrefix) {
		action, list = "batch", "batches.list"
	}
	return &openai.Error{Status: 404, Type: openai.TypeInvalidRequest, Param: "id", Message: "there is no " + action + " " + strconv.Quote(id) + "; " + list + " returns the IDs that you can access"}
}

// writeJSON sends v as a JSON response.
func writeJSON(w http.ResponseWriter, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(b)+1))
	_, err = w.Write(append(b, '\n'))
	return err
}

// handleList lists the owner's files or batches, including the objects that other gateways store.
// of is "files" or "batches".
func (s *Server) handleList(w http.ResponseWriter, r *http.Request, owner, of string) error {
	prefix, defaultLimit, limit := openai.FileIDPrefix, filePageSize, filePageSize
	if of == "batches" {
		prefix, defaultLimit, limit = openai.BatchIDPrefix, defaultBatchPageSize, maxBatchPageSize
	}
	query, err := openai.ParseListQuery(r.URL.Query().Get, defaultLimit, limit)
	if err != nil {
		return err
	}
	if s.cfg.Dir == "" && isLocalOnly(r) {
		return &openai.Error{Status: 404, Type: openai.TypeInvalidRequest, Message: "this gateway does not store files"}
	}
	var all []openai.ListItem
	s.mu.Lock()
	for id := range s.records {
		if own := s.findOwned(owner, id); own != nil && strings.HasPrefix(id, prefix) && (query.Purpose == "" || own.File == nil || own.File.Purpose == query.Purpose) {
			var obj any = own.File
			if own.File == nil {
				obj = own.Batch
			}
			b, _ := json.Marshal(obj) // cannot fail: only strings and numbers
			all = append(all, openai.ListItem{ID: id, JSON: b})
		}
	}
	s.mu.Unlock()
	others, more := s.listFromPeers(r)
	return writeJSON(w, query.Paginate(append(all, others...), more))
}

// handleFile deletes a file, or responds with its metadata or content.
func (s *Server) handleFile(w http.ResponseWriter, method, owner, id string, content bool) error {
	if method == http.MethodDelete {
		if err := s.deleteFile(owner, id); err != nil {
			return err
		}
		return writeJSON(w, openai.DeleteResponse{ID: id, Object: "file", Deleted: true})
	}
	s.mu.Lock()
	r := s.findOwned(owner, id)
	s.mu.Unlock()
	if r == nil || r.File == nil {
		return notFoundError(id)
	}
	if !content {
		return writeJSON(w, r.File) // immutable, so no lock is needed
	}
	data, err := os.Open(s.path(id + contentSuffix))
	if err != nil {
		return s.internalError("read the file", err)
	}
	defer data.Close()
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.FormatInt(r.File.Bytes, 10))
	w.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": r.File.Filename}))
	_, err = io.Copy(w, data)
	return err
}

func (s *Server) deleteFile(owner, id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.findOwned(owner, id)
	if r == nil || r.File == nil {
		return notFoundError(id)
	}
	if by := s.activeBatchForFile(id); by != "" {
		return openai.InvalidRequestf("id", "batch %s still needs this file; cancel the batch before you delete the file", by)
	}
	if err := s.removeRecord(id, r); err != nil {
		return s.internalError("delete the file", err)
	}
	return nil
}

// internalError logs an unexpected error and returns a generic 500 error for the client. An
// *openai.Error is returned unchanged.
func (s *Server) internalError(action string, err error) error {
	if typedErr, ok := errors.AsType[*openai.Error](err); ok {
		return typedErr
	}
	s.cfg.Log.Warn("Files or Batch API operation failed", "what", action, "err", err)
	return &openai.Error{Status: 500, Type: openai.TypeServerError, Message: "the server could not " + action + "; see the server's log for the cause"}
}

// handleUpload stores an uploaded file. An incomplete upload leaves nothing on disk.
func (s *Server) handleUpload(w http.ResponseWriter, r *http.Request, owner string) error {
	if s.cfg.Dir == "" {
		return s.uploadToPeer(w, r)
	}
	form, err := r.MultipartReader()
	if err != nil {
		return openai.InvalidRequestf("file", "upload the file as multipart/form-data with the fields purpose and file")
	}
	s.mu.Lock()
	count := s.countOwned(owner, openai.FileIDPrefix)
	s.mu.Unlock()
	if count >= s.limits.filesPerKey {
		return openai.InvalidRequestf("file", "the API key has reached the limit of %d files on this server; delete some files", s.limits.filesPerKey)
	}
	tmp, err := s.createTempFile(owner, true)
	if err != nil {
		return s.internalError("receive the file", err)
	}
	defer tmp.discard()
	name, fields, err := readUploadForm(form, tmp)
	if err != nil {
		return s.internalError("receive the file", err)
	}
	ttl := retentionPeriod
	if text, ok := fields["expires_after[seconds]"]; ok {
		n, err := strconv.Atoi(text)
		if ttl = time.Duration(n) * time.Second; err != nil || ttl < time.Hour || ttl > retentionPeriod {
			return openai.InvalidRequestf("expires_after", "expires_after must be from 3600 to %d seconds", int(retentionPeriod.Seconds()))
		}
	}
	switch purpose := fields["purpose"]; {
	case name == "":
		return openai.InvalidRequestf("file", "the form must have a field named file that includes a filename")
	case purpose != openai.PurposeBatch:
		return openai.InvalidRequestf("purpose", "unsupported purpose %.40q: must be %q", purpose, openai.PurposeBatch)
	}
	if err := tmp.sync(); err != nil {
		return s.internalError("store the file", err)
	}
	s.mu.Lock()
	f, err := tmp.commit(openai.File{Filename: name, Purpose: openai.PurposeBatch}, "", ttl)
	s.mu.Unlock()
	if err != nil {
		return s.internalError("store the file", err)
	}
	return writeJSON(w, f)
}

// readUploadForm copies the form's file to data, and returns the file name and the other form
// fields.
func readUploadForm(form *multipart.Reader, data io.Writer) (name string, fields map[string]string, err error) {
	fields = map[string]string{}
	for {
		part, err := form.NextPart()
		if errors.Is(err, io.EOF) {
			return name, fields, nil
		}
		if err != nil {
			return "", nil, truncatedFormError(err)
		}
		if part.FormName() != "file" {
			b, err := io.ReadAll(io.LimitReader(part, maxFormFieldBytes))
			if err != nil {
				return "", nil, truncatedFormError(err)
			}
			fields[part.FormName()] = string(b)
			continue
		}
		if name != "" {
			return "", nil, openai.InvalidRequestf("file", "the form contains more than one file; upload one file per request")
		}
		if name = filepath.Base(part.FileName()); part.FileName() == "" || len(name) > maxFilenameBytes {
			name = "file"
		}
		if _, err := io.Copy(data, part); err != nil {
			return "", nil, truncatedFormError(err)
		}
	}
}

// truncatedFormError converts an error from reading a form into a client error. API errors and file
// system errors are returned unchanged.
func truncatedFormError(err error) error {
	var typedErr *openai.Error
	var path *os.PathError
	if errors.As(err, &typedErr) || errors.As(err, &path) {
		return err
	}
	return openai.InvalidRequestf("file", "the multipart form is incomplete: %v", err)
}

// handleCreateBatch creates a batch, or forwards the request to the gateway that stores the input
// file.
func (s *Server) handleCreateBatch(w http.ResponseWriter, r *http.Request, owner string) error {
	body, err := io.ReadAll(io.LimitReader(r.Body, maxCreateBodyBytes))
	if err != nil {
		return err
	}
	b, err := openai.ParseCreateBatchRequest(body)
	if err != nil {
		return err
	}
	if openai.StoreIDFromObjectID(openai.FileIDPrefix, b.InputFile) != s.storeID {
		return s.forwardToPeers(w, r, b.InputFile, body)
	}
	obj, err := s.submitBatch(owner, b)
	if err != nil {
		return err
	}
	return writeJSON(w, obj)
}

// submitBatch stores and starts the batch b. It returns a copy of the batch's initial state.
func (s *Server) submitBatch(owner string, b *openai.Batch) (obj openai.Batch, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if in := s.findOwned(owner, b.InputFile); in == nil || in.File == nil {
		return obj, notFoundError(b.InputFile)
	}
	if s.countOwned(owner, openai.BatchIDPrefix) >= s.limits.filesPerKey {
		return obj, openai.InvalidRequestf("", "the API key has reached the limit of %d batches on this server; batches are deleted %d days after creation", s.limits.filesPerKey, int(retentionPeriod.Hours()/24))
	}
	now := time.Now()
	b.ID = s.newID(openai.BatchIDPrefix, now)
	b.SetCreatedAt(openai.NullableInt(now.Unix()))
	rec := &objectRecord{Owner: owner, Batch: b, OutputTTL: b.OutputTTL}
	if err := s.saveRecord(b.ID, rec); err != nil {
		return obj, s.internalError("store the batch", err)
	}
	s.records[b.ID], obj = rec, *b
	s.startBatch(b.ID, rec)
	return obj, nil
}

// handleBatch responds with the state of a batch. If cancel is true, the batch is canceled first.
func (s *Server) handleBatch(w http.ResponseWriter, owner, id string, cancel bool) error {
	obj, err := s.getOrCancelBatch(owner, id, cancel)
	if err != nil {
		return err
	}
	return writeJSON(w, obj)
}

func (s *Server) getOrCancelBatch(owner, id string, cancel bool) (obj openai.Batch, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.findOwned(owner, id)
	if r == nil || r.Batch == nil {
		return obj, notFoundError(id)
	}
	if !cancel {
		return *r.Batch, nil
	}
	if r.Batch.IsTerminal() {
		return obj, openai.InvalidRequestf("id", "cannot cancel batch %s, because its status is %s", id, r.Batch.Status)
	}
	r.Batch.SetStatus(openai.StatusCancelling, openai.NullableInt(time.Now().Unix()))
	if err := s.saveRecord(id, r); err != nil {
		return obj, s.internalError("record the cancellation of the batch", err)
	}
	if stop := s.cancels[id]; stop != nil {
		stop(errCancelled)
	}
	return *r.Batch, nil
}
