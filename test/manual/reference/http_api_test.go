package reference

import (
	"strings"
	"testing"

	"llmos/server/web"
)

func TestHTTPEndpointTableIsCurrent(t *testing.T) {
	var rows [][]string
	for _, e := range web.Endpoints() {
		request := e.Method + " " + strings.TrimPrefix(e.Path, "/v1")
		rows = append(rows, []string{inlineCode(request), escapeMarkdown(e.Summary)})
	}
	checkGeneratedRegion(t, "http-api.md", "endpoints", markdownTable([]string{"Request", "Description"}, rows))
}
