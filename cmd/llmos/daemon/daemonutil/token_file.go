package daemonutil

import (
	"context"
	"errors"
	"io/fs"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/util/textfile/open"
	"llmos/transport"
)

const maxTokenFileBytes = 16 << 10

// ReadTokenFile returns the join token in a text file. It ignores white space around the token. An
// error never contains the token's secret.
func ReadTokenFile(ctx context.Context, path string) (string, error) {
	const hint = "save only the token in the file; to create a token, run: llmos token create --role ROLE --quiet"
	text, err := open.ReadFile(ctx, path, maxTokenFileBytes)
	words := strings.Fields(string(text))
	var pathErr *fs.PathError
	switch {
	case strings.HasPrefix(path, tokenPrefix) && errors.As(err, &pathErr):
		return "", invalidInputf("the value of --token-file is a token instead of the path of a file").Hint("save the token in a file, and pass the path of that file")
	case errors.As(err, &pathErr):
		return "", invalidInputf("cannot read the token file %s: %w", path, pathErr.Err).Hint("set --token-file to a readable file that contains a join token")
	case err != nil:
		return "", invalidInputf("cannot read the token file %s: %s", path, fault.From(err).Fault.Message).Hint(hint)
	case len(words) == 0:
		return "", invalidInputf("the token file %s is empty", path).Hint(hint)
	case len(words) > 1:
		return "", invalidInputf("the token file %s contains %d words instead of one token", path, len(words)).Hint(hint)
	}
	if _, err := transport.ParseToken(words[0]); err != nil {
		return "", invalidInputf("cannot use the token file %s: %s", path, fault.From(err).Fault.Message).Hint(hint)
	}
	return words[0], nil
}
