package openai

import (
	"encoding/json"
	"strings"
	"testing"
)

// TestListPaginatesAcrossGatewaysEvenIfCursorObjectIsDeleted pages through objects from several
// gateways' stores, and continues after a cursor whose object was deleted.
func TestListPaginatesAcrossGatewaysEvenIfCursorObjectIsDeleted(t *testing.T) {
	var all []ListItem
	for i := range 7 {
		id := NewObjectID(FileIDPrefix, int64(100+i), []string{"aaaaaa", "bbbbbb"}[i%2], uint64(i))
		all = append(all, ListItem{ID: id, JSON: json.RawMessage(`{"id":"` + id + `"}`)})
	}
	for _, order := range []string{"desc", "asc"} {
		var seen []string
		after := ""
		for {
			a, err := ParseListQuery(func(name string) string {
				return map[string]string{"after": after, "limit": "3", "order": order}[name]
			}, 20, 100)
			if err != nil {
				t.Fatal(err)
			}
			l := a.Paginate(append([]ListItem(nil), all...), false)
			for _, i := range l.Data {
				seen = append(seen, i.ID[len(i.ID)-1:])
			}
			if after = string(l.LastID); !l.HasMore {
				break
			}
		}
		if want := map[string]string{"desc": "6543210", "asc": "0123456"}[order]; strings.Join(seen, "") != want {
			t.Errorf("Paginate() in %s order returned objects %v, want %s", order, seen, want)
		}
	}
	a := ListQuery{After: NewObjectID(FileIDPrefix, 103, "aaaaaa", 0), Limit: 2}
	if l := a.Paginate(all, true); len(l.Data) != 2 || l.Data[0].ID != NewObjectID(FileIDPrefix, 102, "aaaaaa", 2) || !l.HasMore {
		t.Errorf("Paginate() after a deleted object = %+v, want the next 2 objects and HasMore", l)
	}
}

func TestInvalidBatchAndListParametersAreRejected(t *testing.T) {
	const file = "file-0000000000000123450000000000abcd"
	long := strings.Repeat("x", 513)
	for body, want := range map[string]string{
		`{`: "", `{"input_file_id":"x"}`: "input_file_id",
		`{"input_file_id":"` + file + `","endpoint":"chat"}`:                                                                                "endpoint",
		`{"input_file_id":"` + file + `","endpoint":"/v1/embeddings"}`:                                                                      "completion_window",
		`{"input_file_id":"` + file + `","endpoint":"/v1/embeddings","completion_window":"90 days"}`:                                        "completion_window",
		`{"input_file_id":"` + file + `","endpoint":"/v1/embeddings","completion_window":"24h","metadata":{"a":"` + long + `"}}`:            "metadata",
		`{"input_file_id":"` + file + `","endpoint":"/v1/embeddings","completion_window":"24h","metadata":{"a":"b"},"unknown":"is passed"}`: "-",
	} {
		_, err := ParseCreateBatchRequest([]byte(body))
		if want == "-" != (err == nil) || err != nil && err.(*Error).Param != want {
			t.Errorf("ParseCreateBatchRequest(%s) returned %v, want an error for parameter %q (\"-\" means no error)", body, err, want)
		}
	}
	for name, value := range map[string]string{"limit": "0", "order": "up"} {
		if _, err := ParseListQuery(func(n string) string { return map[string]string{name: value}[n] }, 20, 100); err == nil {
			t.Errorf("ParseListQuery() with %s=%s succeeded, want an error", name, value)
		}
	}
}

// TestCanceledOrFinalBatchStatusIsNeverOverwritten checks that a batch that is being canceled ends
// with the status "cancelled", and that a final status never changes.
func TestCanceledOrFinalBatchStatusIsNeverOverwritten(t *testing.T) {
	b, err := ParseCreateBatchRequest([]byte(`{"input_file_id":"file-0000000000000123450000000000abcd","endpoint":"/v1/embeddings","completion_window":"24h"}`))
	if err != nil {
		t.Fatal(err)
	}
	b.SetCreatedAt(100)
	for i, status := range []string{StatusInProgress, StatusCancelling, StatusFinalizing, StatusCompleted, StatusFailed} {
		b.SetStatus(status, NullableInt(101+i))
	}
	text, _ := json.Marshal(b)
	const want = `{"id":"","object":"batch","endpoint":"/v1/embeddings","errors":null,"input_file_id":"file-0000000000000123450000000000abcd","completion_window":"24h",` +
		`"status":"cancelled","output_file_id":null,"error_file_id":null,"created_at":100,"in_progress_at":101,"expires_at":86500,"finalizing_at":null,"completed_at":null,` +
		`"failed_at":null,"expired_at":null,"cancelling_at":102,"cancelled_at":104,"request_counts":{"total":0,"completed":0,"failed":0},"metadata":null}`
	if string(text) != want {
		t.Errorf("JSON of the canceled batch =\n%s\nwant\n%s", text, want)
	}
}
