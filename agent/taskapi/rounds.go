package taskapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// This file serves llmos.torch.Sites. Package llmos/fsm/rounds describes the protocol.

const (
	roundsPath      = "/v1/rounds"
	roundPartPrefix = roundsPath + "/parts/"
	maxJoinBytes    = 4 << 10
)

// RoundStore stores and fetches the parts of rounds. See content.Manager.
type RoundStore interface {
	StoreRoundPart(ctx context.Context, data io.Reader, size int64, record func(manifestSHA256 []byte) (*pb.ArtifactVersion, error)) error
	ReadRoundPart(ctx context.Context, v *pb.ArtifactVersion, read func(io.Reader) error) error
}

// tryServeRounds serves the requests below roundsPath. It returns false for any other request.
func (t *TaskSocket) tryServeRounds(w http.ResponseWriter, r *http.Request) bool {
	text, isPart := strings.CutPrefix(r.URL.Path, roundPartPrefix)
	part, _ := strconv.ParseUint(text, 10, 64)
	var serve func(http.ResponseWriter, *http.Request) error
	switch {
	case t.api.Rounds == nil:
		return false
	case r.URL.Path == roundsPath && r.Method == http.MethodGet:
		serve = t.serveRun
	case r.URL.Path == roundsPath && r.Method == http.MethodPost:
		serve = t.serveJoin
	case isPart && part != 0 && r.Method == http.MethodPut:
		serve = func(w http.ResponseWriter, r *http.Request) error { return t.storeRoundPart(w, r, part) }
	case isPart && part != 0 && r.Method == http.MethodGet:
		serve = func(w http.ResponseWriter, r *http.Request) error { return t.sendRoundPart(w, r, part) }
	default:
		return false
	}
	// A part can have gigabytes, and the read timeout would also abort a long wait.
	_ = http.NewResponseController(w).SetReadDeadline(time.Time{})
	err := t.proxyLimiter.Wait(r.Context())
	if err == nil {
		err = serve(w, r)
	}
	if r.Context().Err() != nil {
		panic(http.ErrAbortHandler) // the socket is closing, and the program retries on the next socket
	}
	if err != nil {
		writeError(w, err)
	}
	return true
}

func (t *TaskSocket) getRounds(ctx context.Context, req *pb.GetRoundsRequest) (*pb.RoundsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderRequestTimeout)
	defer cancel()
	req.Task = t.taskAttemptProto()
	return t.api.leaderClient().GetRounds(ctx, req)
}

func (t *TaskSocket) changeRounds(ctx context.Context, change *pb.SiteChange) (*pb.RoundsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderRequestTimeout)
	defer cancel()
	return t.api.leaderClient().ChangeRounds(ctx, &pb.ChangeRoundsRequest{Task: t.taskAttemptProto(), Change: change})
}

func (t *TaskSocket) serveRun(w http.ResponseWriter, r *http.Request) error {
	req := &pb.GetRoundsRequest{}
	if text := r.URL.Query().Get("await"); text != "" {
		var err error
		if req.AwaitRound, err = strconv.ParseUint(text, 10, 64); err != nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "await must be the number of a round, not %s", fault.Quoted(text))
		}
	}
	resp, err := t.getRounds(r.Context(), req)
	if err == nil {
		writeJSON(w, http.StatusOK, resp, "")
	}
	return err
}

func (t *TaskSocket) serveJoin(w http.ResponseWriter, r *http.Request) error {
	text, err := readBody(w, r, maxJoinBytes)
	if err != nil {
		return err
	}
	join := &pb.JoinRound{}
	if err := protojson.Unmarshal(text, join); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request body is not a valid join: %w", err)
	}
	resp, err := t.changeRounds(r.Context(), &pb.SiteChange{Change: &pb.SiteChange_Join{Join: join}})
	if err == nil {
		writeJSON(w, http.StatusOK, resp, "")
	}
	return err
}

func (t *TaskSocket) storeRoundPart(w http.ResponseWriter, r *http.Request, version uint64) error {
	if r.ContentLength < 0 {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request has no Content-Length")
	}
	query := r.URL.Query()
	add := &pb.AddRoundPart{Session: query.Get("session"), Version: version, SizeBytes: r.ContentLength, NotFinite: query.Has("not_finite")}
	err := t.api.Rounds.StoreRoundPart(r.Context(), r.Body, r.ContentLength, func(digest []byte) (*pb.ArtifactVersion, error) {
		add.ManifestSha256 = digest
		resp, err := t.changeRounds(r.Context(), &pb.SiteChange{Change: &pb.SiteChange_AddPart{AddPart: add}})
		return resp.GetPart(), err
	})
	if err != nil {
		_, _ = io.Copy(io.Discard, r.Body) // the client reads the response only after it has sent the body
		return t.describeStoreError(err)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (t *TaskSocket) sendRoundPart(w http.ResponseWriter, r *http.Request, version uint64) error {
	resp, err := t.getRounds(r.Context(), &pb.GetRoundsRequest{Part: version})
	if err != nil {
		return err
	}
	hasStarted := false
	err = t.api.Rounds.ReadRoundPart(r.Context(), resp.Part, func(data io.Reader) error {
		hasStarted = true
		w.Header().Set("Content-Length", strconv.FormatInt(resp.Part.SizeBytes, 10))
		_, err := io.Copy(w, data)
		return err
	})
	switch {
	case err == nil:
		return nil
	case hasStarted:
		panic(http.ErrAbortHandler) // the client sees a short body, and retries
	case errors.Is(err, chunk.ErrNoSpace):
		return t.describeStoreError(err)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot fetch a part of a round: %v", err)
}

func (t *TaskSocket) describeStoreError(err error) error {
	if !errors.Is(err, chunk.ErrNoSpace) {
		return err
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "node %s cannot store a part of a round: %v", t.api.Site.NodeName, err).
		Hint("free disk space in the agent's data directory")
}
