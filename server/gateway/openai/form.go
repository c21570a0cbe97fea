package openai

import (
	"bytes"
	"mime"

	"llmos/proto/limits"
)

// ParseMultipartRequest extracts the "model" and "stream" fields from a multipart/form-data body,
// as used by the audio and image endpoints. File parts are skipped. A returned error has type
// *Error.
func ParseMultipartRequest(contentType string, body []byte) (ModelRequest, error) {
	_, params, err := mime.ParseMediaType(contentType)
	if err != nil || params["boundary"] == "" {
		return ModelRequest{}, invalidParamError("", "the Content-Type header of the multipart form has no boundary parameter")
	}
	var a ModelRequest
	named := 0
	mark := []byte("--" + params["boundary"])
	if !bytes.HasPrefix(body, mark) {
		return a, invalidParamError("", "the multipart form does not start with its boundary")
	}
	mark, body = append([]byte("\r\n"), mark...), body[len(mark):]
	for !bytes.HasPrefix(body, []byte("--")) {
		end := bytes.Index(body, mark)
		if end < 0 {
			return a, invalidParamError("", "the multipart form does not end with its boundary")
		}
		head, value, ok := bytes.Cut(body[:end], []byte("\r\n\r\n"))
		body = body[end+len(mark):]
		switch name := formFieldName(head); {
		case !ok:
			return a, invalidParamError("", "a part of the multipart form has no blank line after its headers")
		case name == "model":
			if named++; named > 1 || len(value) > limits.IDBytes {
				return a, invalidParamError("model", "the model field appears more than once or is too long")
			}
			a.Model = string(value)
		}
	}
	if a.Model == "" {
		return a, ErrNoModel
	}
	return a, nil
}

// formFieldName returns the field name from the head of a form part. It returns "" if the part is a
// file or has no name.
func formFieldName(head []byte) string {
	for line := range bytes.SplitSeq(head, []byte("\r\n")) {
		name, value, _ := bytes.Cut(line, []byte(":"))
		if !bytes.EqualFold(name, []byte("Content-Disposition")) {
			continue
		}
		if _, params, err := mime.ParseMediaType(string(value)); err == nil && params["filename"] == "" {
			return params["name"]
		}
	}
	return ""
}
