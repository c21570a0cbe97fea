package openai

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// This file defines the file and list objects of the OpenAI Files and Batch APIs. Package
// server/gateway/batch stores the objects and runs the batches.

// Prefixes of object IDs.
const (
	FileIDPrefix  = "file-"
	BatchIDPrefix = "batch_"
)

// File purposes.
const (
	PurposeBatch       = "batch"        // input file of a batch
	PurposeBatchOutput = "batch_output" // output or error file of a batch
)

// NullableInt is a number or a Unix time in seconds. Zero is encoded as JSON null.
type NullableInt int64

// MarshalJSON encodes zero as null.
func (i NullableInt) MarshalJSON() ([]byte, error) {
	if i == 0 {
		return []byte("null"), nil
	}
	return strconv.AppendInt(nil, int64(i), 10), nil
}

// NullableString is a string that is encoded as JSON null when empty.
type NullableString string

// MarshalJSON encodes the empty string as null.
func (s NullableString) MarshalJSON() ([]byte, error) {
	if s == "" {
		return []byte("null"), nil
	}
	return json.Marshal(string(s))
}

// File is the OpenAI file object.
type File struct {
	ID        string      `json:"id"`
	Object    string      `json:"object"` // always "file"
	Bytes     int64       `json:"bytes"`
	CreatedAt NullableInt `json:"created_at"`
	ExpiresAt NullableInt `json:"expires_at"`
	Filename  string      `json:"filename"`
	Purpose   string      `json:"purpose"`
	Status    string      `json:"status"` // always "processed"
}

// DeleteResponse is the response to a file deletion.
type DeleteResponse struct {
	ID      string `json:"id"`
	Object  string `json:"object"`
	Deleted bool   `json:"deleted"`
}

// idDigits is the number of hex digits after the prefix of an ID: 12 for the timestamp, 6 for the
// store ID and 14 random digits.
const idDigits = 32

// NewObjectID returns the ID of an object that was created at Unix time ms in the store storeID,
// which has 6 hex digits. IDs sort by creation time, so pagination can continue after an object
// that has been deleted.
func NewObjectID(prefix string, ms int64, storeID string, random uint64) string {
	return fmt.Sprintf("%s%012x%s%014x", prefix, ms&(1<<48-1), storeID, random&(1<<56-1))
}

// StoreIDFromObjectID returns the store ID that is embedded in id, or "" if id is not a valid ID
// with the given prefix.
func StoreIDFromObjectID(prefix, id string) string {
	digits, ok := strings.CutPrefix(id, prefix)
	if !ok || len(digits) != idDigits || strings.Trim(digits, "0123456789abcdef") != "" {
		return ""
	}
	return digits[12:18]
}

// ListItem is an encoded file or batch object in a list.
type ListItem struct {
	ID   string
	JSON json.RawMessage
}

// UnmarshalJSON keeps a copy of the encoded object and extracts its ID.
func (i *ListItem) UnmarshalJSON(b []byte) error {
	var shape struct {
		ID string `json:"id"`
	}
	i.JSON = slices.Clone(b)
	err := json.Unmarshal(b, &shape)
	i.ID = shape.ID
	return err
}

// MarshalJSON returns the encoded object.
func (i ListItem) MarshalJSON() ([]byte, error) { return i.JSON, nil }

// ListPage is one page of a list of files or batches.
type ListPage struct {
	Object  string         `json:"object"` // always "list"
	Data    []ListItem     `json:"data"`
	FirstID NullableString `json:"first_id"`
	LastID  NullableString `json:"last_id"`
	HasMore bool           `json:"has_more"`
}

// ListQuery holds the pagination and filter parameters of a list request.
type ListQuery struct {
	After     string
	Limit     int
	Ascending bool // oldest first
	Purpose   string
}

// ParseListQuery parses the query parameters of a list request. get returns the value of a
// parameter. The page size defaults to defaultLimit and may not exceed maxLimit.
func ParseListQuery(get func(string) string, defaultLimit, maxLimit int) (a ListQuery, err error) {
	a = ListQuery{After: get("after"), Limit: defaultLimit, Purpose: get("purpose")}
	if text := get("limit"); text != "" {
		if a.Limit, err = strconv.Atoi(text); err != nil || a.Limit < 1 || a.Limit > maxLimit {
			return a, InvalidRequestf("limit", "invalid limit %q: must be an integer from 1 to %d", text, maxLimit)
		}
	}
	switch order := get("order"); order {
	case "asc":
		a.Ascending = true
	case "", "desc":
	default:
		return a, InvalidRequestf("order", "invalid order %q: must be asc or desc", order)
	}
	return a, nil
}

// Paginate sorts and deduplicates items, which may come from several stores, and returns the
// requested page. more is true if any store has further items.
func (q ListQuery) Paginate(all []ListItem, more bool) ListPage {
	slices.SortFunc(all, func(x, y ListItem) int {
		n := strings.Compare(idSortKey(y.ID), idSortKey(x.ID))
		if q.Ascending {
			return -n
		}
		return n
	})
	all = slices.CompactFunc(all, func(x, y ListItem) bool { return x.ID == y.ID })
	l := ListPage{Object: "list", Data: []ListItem{}, HasMore: more}
	for _, i := range all {
		if n := strings.Compare(idSortKey(i.ID), idSortKey(q.After)); q.After != "" && (n == 0 || n < 0 == q.Ascending) {
			continue // belongs to an earlier page
		}
		if len(l.Data) == q.Limit {
			l.HasMore = true
			break
		}
		l.Data = append(l.Data, i)
	}
	if n := len(l.Data); n > 0 {
		l.FirstID, l.LastID = NullableString(l.Data[0].ID), NullableString(l.Data[n-1].ID)
	}
	return l
}

// idSortKey returns id without its prefix.
func idSortKey(id string) string { return id[strings.IndexAny(id, "-_")+1:] }

// InvalidRequestf returns an Error with status 400. param names the invalid request parameter.
func InvalidRequestf(param, format string, args ...any) *Error {
	return &Error{Status: 400, Type: TypeInvalidRequest, Param: param, Message: fmt.Sprintf(format, args...)}
}
