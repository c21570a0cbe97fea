package openai

import (
	"encoding/json"
	"strings"
	"time"
	"unicode/utf8"
)

// Batch statuses.
const (
	statusValidating = "validating"
	StatusInProgress = "in_progress"
	StatusFinalizing = "finalizing"
	StatusCompleted  = "completed"
	StatusFailed     = "failed"
	StatusExpired    = "expired"
	StatusCancelling = "cancelling"
	StatusCancelled  = "cancelled"
)

// Limits for a batch. The metadata limits match OpenAI's.
const (
	maxCompletionWindow = 30 * 24 * time.Hour
	minOutputTTLSeconds = 60 * 60
	maxOutputTTLSeconds = 30 * 24 * 60 * 60
	maxMetadataEntries  = 16
	maxMetadataKeyLen   = 64
	maxMetadataValueLen = 512
)

// Batch is the OpenAI batch object. Fields that are not set yet are encoded as null.
type Batch struct {
	ID           string            `json:"id"`
	Object       string            `json:"object"` // always "batch"
	Endpoint     string            `json:"endpoint"`
	Errors       *BatchErrorList   `json:"errors"`
	InputFile    string            `json:"input_file_id"`
	Window       string            `json:"completion_window"`
	Status       string            `json:"status"`
	OutputFile   NullableString    `json:"output_file_id"`
	ErrorFile    NullableString    `json:"error_file_id"`
	CreatedAt    NullableInt       `json:"created_at"`
	InProgressAt NullableInt       `json:"in_progress_at"`
	ExpiresAt    NullableInt       `json:"expires_at"`
	FinalizingAt NullableInt       `json:"finalizing_at"`
	CompletedAt  NullableInt       `json:"completed_at"`
	FailedAt     NullableInt       `json:"failed_at"`
	ExpiredAt    NullableInt       `json:"expired_at"`
	CancellingAt NullableInt       `json:"cancelling_at"`
	CancelledAt  NullableInt       `json:"cancelled_at"`
	Counts       RequestCounts     `json:"request_counts"`
	Usage        *BatchUsage       `json:"usage,omitempty"`
	Metadata     map[string]string `json:"metadata"`

	// OutputTTL is the requested lifetime of the result files, or 0 for the default. Only
	// ParseCreateBatchRequest sets OutputTTL, because OpenAI's batch object has no such field.
	OutputTTL time.Duration `json:"-"`
}

// RequestCounts holds the number of requests in a batch, by result.
type RequestCounts struct {
	Total     int `json:"total"`
	Completed int `json:"completed"`
	Failed    int `json:"failed"`
}

// BatchUsage is the total token usage of a batch.
type BatchUsage struct {
	Input         int64              `json:"input_tokens"`
	InputDetails  inputTokenDetails  `json:"input_tokens_details"`
	Output        int64              `json:"output_tokens"`
	OutputDetails outputTokenDetails `json:"output_tokens_details"`
	Total         int64              `json:"total_tokens"`
}

type inputTokenDetails struct {
	Cached int64 `json:"cached_tokens"`
}

type outputTokenDetails struct {
	Reasoning int64 `json:"reasoning_tokens"`
}

// BatchErrorList holds the reasons that a batch failed.
type BatchErrorList struct {
	Object string       `json:"object"` // always "list"
	Data   []BatchError `json:"data"`
}

// BatchError is one reason that a batch failed. Line is the line number in the input file, or 0 if
// the error is not about a specific line.
type BatchError struct {
	Code    string         `json:"code"`
	Line    NullableInt    `json:"line"`
	Message string         `json:"message"`
	Param   NullableString `json:"param"`
}

// ParseCreateBatchRequest parses and validates the body of a request to create a batch.
func ParseCreateBatchRequest(body []byte) (*Batch, error) {
	var req struct {
		Input    string            `json:"input_file_id"`
		Endpoint string            `json:"endpoint"`
		Window   string            `json:"completion_window"`
		Metadata map[string]string `json:"metadata"`
		Expiry   *struct {
			Anchor  string `json:"anchor"`
			Seconds int64  `json:"seconds"`
		} `json:"output_expires_after"`
	}
	if err := json.Unmarshal(body, &req); err != nil {
		return nil, InvalidRequestf("", "cannot parse the request body: %s", strings.TrimPrefix(err.Error(), "json: "))
	}
	window, err := time.ParseDuration(req.Window)
	switch {
	case StoreIDFromObjectID(FileIDPrefix, req.Input) == "":
		return nil, InvalidRequestf("input_file_id", "invalid file ID %q: must start with %s; use the ID that files.create returns", req.Input, FileIDPrefix)
	case !strings.HasPrefix(req.Endpoint, "/v1/"):
		return nil, InvalidRequestf("endpoint", "invalid endpoint %q: must be an OpenAI API path, such as /v1/chat/completions", req.Endpoint)
	case err != nil || window < time.Hour || window > maxCompletionWindow:
		return nil, InvalidRequestf("completion_window", "invalid completion_window %q: must be a duration from 1h to %dh, such as 24h", req.Window, int(maxCompletionWindow.Hours()))
	case len(req.Metadata) > maxMetadataEntries:
		return nil, InvalidRequestf("metadata", "metadata has %d entries; the limit is %d", len(req.Metadata), maxMetadataEntries)
	}
	for name, value := range req.Metadata { // unordered: every oversized entry gives the same error
		if utf8.RuneCountInString(name) > maxMetadataKeyLen || utf8.RuneCountInString(value) > maxMetadataValueLen {
			return nil, InvalidRequestf("metadata", "metadata keys are limited to %d characters, and metadata values to %d characters", maxMetadataKeyLen, maxMetadataValueLen)
		}
	}
	b := &Batch{Object: "batch", Endpoint: req.Endpoint, InputFile: req.Input, Window: req.Window, Status: statusValidating, Metadata: req.Metadata}
	if e := req.Expiry; e != nil {
		if e.Anchor != "created_at" || e.Seconds < minOutputTTLSeconds || e.Seconds > maxOutputTTLSeconds {
			return nil, InvalidRequestf("output_expires_after", `output_expires_after is invalid; set anchor to "created_at" and seconds to a number from %d to %d`,
				minOutputTTLSeconds, maxOutputTTLSeconds)
		}
		b.OutputTTL = time.Duration(e.Seconds) * time.Second
	}
	return b, nil
}

// SetCreatedAt sets the creation time and derives the expiry time from the completion window.
func (b *Batch) SetCreatedAt(now NullableInt) {
	window, _ := time.ParseDuration(b.Window) // validated by ParseCreateBatchRequest
	b.CreatedAt, b.ExpiresAt = now, now+NullableInt(window/time.Second)
}

// SetStatus changes the status and records the time of the change. A terminal status never changes.
// A batch that is being canceled can only move to a terminal status, and ends as StatusCancelled
// instead of StatusCompleted.
func (b *Batch) SetStatus(status string, now NullableInt) {
	if b.Status == StatusCancelling && status == StatusCompleted {
		status = StatusCancelled
	}
	at := map[string]*NullableInt{StatusInProgress: &b.InProgressAt, StatusFinalizing: &b.FinalizingAt, StatusCompleted: &b.CompletedAt, StatusFailed: &b.FailedAt,
		StatusExpired: &b.ExpiredAt, StatusCancelling: &b.CancellingAt, StatusCancelled: &b.CancelledAt}[status]
	if b.IsTerminal() || at == nil || b.Status == StatusCancelling && (status == StatusInProgress || status == StatusFinalizing) {
		return
	}
	b.Status = status
	if *at == 0 {
		*at = now
	}
}

// IsTerminal reports whether the batch has reached a final status.
func (b *Batch) IsTerminal() bool {
	switch b.Status {
	case StatusCompleted, StatusFailed, StatusExpired, StatusCancelled:
		return true
	}
	return false
}

// SetUsage sets the token usage of the batch. input includes the cached tokens, and output includes
// the reasoning tokens.
func (b *Batch) SetUsage(input, cached, output, reasoning int64) {
	b.Usage = &BatchUsage{Input: input, InputDetails: inputTokenDetails{cached}, Output: output, OutputDetails: outputTokenDetails{reasoning}, Total: input + output}
}

// MarkFailed records errs and sets the status to StatusFailed.
func (b *Batch) MarkFailed(now NullableInt, errs ...BatchError) {
	b.Errors = &BatchErrorList{Object: "list", Data: errs}
	b.SetStatus(StatusFailed, now)
}
