// Package openai implements the parts of the OpenAI wire format that a gateway needs: endpoint
// paths, the model and prompt of a request, errors, token usage, and the objects of the Files and
// Batch APIs. It also parses the Prometheus metrics and model lists of inference engines.
//
// Request bodies are scanned in place, once, and are never re-encoded. The package does no I/O.
package openai

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"
)

// ModelRequest holds the fields that a gateway needs from a request body. Prompt points into the
// body.
type ModelRequest struct {
	Model              string
	Store              bool     // the replica stores the response for later retrieval
	PreviousResponseID string   // stored response that the request continues, if any
	Prompt             []byte   // raw JSON of the first member in promptKeys; nil if there is none
	AdapterPath        string   // SGLang's lora_path, which selects an adapter
	AdapterList        []string // the names in lora_path, if lora_path has one entry per prompt

	skippedStrings     bool // the content of the body's string values has not been checked
	preambleBytes      int  // size of the system prompt and the tool definitions
	modelFrom, modelTo int  // position of the model's JSON string in the body; 0 if there is none
	openingBytes       int  // see Opening
	historyBytes       int  // size of the part of Prompt that ends with the last answer
}

// bytesPerToken is the average size of a token in English text.
const bytesPerToken = 4

// EstimatePromptTokens returns the approximate number of input tokens.
func (a *ModelRequest) EstimatePromptTokens() int {
	if first := bytes.TrimLeft(a.Prompt, "[ \t\r\n"); len(first) > 0 && '0' <= first[0] && first[0] <= '9' { // token IDs
		return bytes.Count(a.Prompt, []byte(",")) + 1
	}
	return (len(a.Prompt)+a.preambleBytes)/bytesPerToken + 1
}

// CanReplaceModel reports whether the request has a JSON body with a model.
func (a *ModelRequest) CanReplaceModel() bool { return a.modelTo > 0 }

// ReplaceModel returns the parts of a body in which member, from ModelMember, replaces the model. body
// is the body that a was parsed from.
func (a *ModelRequest) ReplaceModel(body, member []byte) [][]byte {
	return [][]byte{body[:a.modelFrom], member, body[a.modelTo:]}
}

// ModelMember encodes a model name for ReplaceModel.
func ModelMember(name string) []byte {
	quoted, _ := json.Marshal(name) // cannot fail for a string
	return quoted
}

// AppendAdapterPath extends the result of ModelMember with a lora_path member.
func AppendAdapterPath(member []byte, adapter string) []byte {
	return append(append(member, `,"lora_path":`...), ModelMember(adapter)...)
}

// ErrNoModel is returned for a request body without a model name.
var ErrNoModel = invalidParamError("model", "you must provide a model parameter")

// promptKeys are the request members that hold the model input, depending on the endpoint.
var promptKeys = map[string]bool{"messages": true, "prompt": true, "input": true, "query": true, "text": true, "token_ids": true, "input_ids": true}

// maxFullyCheckedBytes is the size of the largest body whose string values are checked. The check would take
// most of the gateway's time for a long prompt. The content of a string cannot change the structure of a
// document, and engines reject invalid content themselves.
const maxFullyCheckedBytes = 16 << 10

// ParseJSONRequest validates a JSON request body and extracts a ModelRequest. It rejects a
// duplicate "model" or "stream" member, because the gateway and the engine could each use a
// different value. A returned error has type *Error.
func ParseJSONRequest(body []byte) (ModelRequest, error) {
	return parseJSONRequest(body, len(body) > maxFullyCheckedBytes)
}

// CheckSkippedStrings performs the checks that ParseJSONRequest has omitted for a long body. body is the body
// that a was parsed from.
func (a *ModelRequest) CheckSkippedStrings(body []byte) error {
	if !a.skippedStrings {
		return nil
	}
	if _, err := parseJSONRequest(body, false); !errors.Is(err, ErrNoModel) {
		return err
	}
	return nil
}

func parseJSONRequest(body []byte, skipStrings bool) (ModelRequest, error) {
	a := ModelRequest{skippedStrings: skipStrings}
	named, streams := 0, 0
	s := jsonScanner{b: body, skipsStrings: skipStrings}
	if !s.skipsStrings && !utf8.Valid(body) {
		return a, &Error{Status: 400, Type: TypeInvalidRequest, Message: "the request body is not valid JSON: invalid UTF-8"}
	}
	err := s.scanDocument(func(key, value []byte) error {
		switch {
		case string(key) == "model":
			named++
			if value[0] != '"' {
				return invalidParamError("model", "model must be a string")
			}
			if a.Model = string(unquote(value)); a.Model == "" && len(value) > 2 || !utf8.Valid(value) {
				return invalidParamError("model", "model is not a valid JSON string")
			}
			a.modelFrom = cap(body) - cap(value)
			a.modelTo = a.modelFrom + len(value)
		case string(key) == "stream":
			streams++
		case string(key) == "store":
			a.Store = string(value) == "true"
		case string(key) == "previous_response_id" && value[0] == '"':
			a.PreviousResponseID = string(unquote(value))
		case string(key) == "lora_path" && value[0] == '"':
			a.AdapterPath = string(unquote(value))
		case string(key) == "lora_path" && value[0] == '[':
			a.AdapterList = distinctNames(value)
		case string(key) == "system", string(key) == "instructions", string(key) == "tools":
			a.preambleBytes += len(value)
		case a.Prompt == nil && value[0] != 'n' && promptKeys[string(key)]: // clients send unused members as null
			a.Prompt = value
			from := s.i - len(value)
			a.openingBytes = max(s.turns.openingEnd-from, 0)
			a.historyBytes = max(s.turns.historyEnd-from, 0)
		}
		return nil
	})
	switch {
	case err != nil:
		return a, err
	case named > 1:
		return a, invalidParamError("model", "the model parameter appears more than once")
	case streams > 1:
		return a, invalidParamError("stream", "the stream parameter appears more than once")
	case a.Model == "":
		return a, ErrNoModel
	}
	return a, nil
}

// maxAdapterListBytes limits the memory for decoding a list of adapters.
const maxAdapterListBytes = 1 << 20

// distinctNames returns the distinct, nonempty strings of a JSON array. A longer array than
// maxAdapterListBytes is left to the engine.
func distinctNames(array []byte) (names []string) {
	if len(array) > maxAdapterListBytes {
		return nil
	}
	_ = json.Unmarshal(array, &names) // the engine rejects entries of other types
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" })
}

// unquote decodes a JSON string. The result is empty if the string has an invalid escape sequence.
func unquote(quoted []byte) []byte {
	inner := quoted[1 : len(quoted)-1]
	if bytes.IndexByte(inner, '\\') < 0 {
		return inner
	}
	var out string
	_ = json.Unmarshal(quoted, &out) // leaves out empty in case of an error
	return []byte(out)
}

func invalidParamError(param, message string) *Error {
	return &Error{Status: 400, Type: TypeInvalidRequest, Param: param, Message: message}
}

func jsonSyntaxError(at int, format string, args ...any) *Error {
	return &Error{Status: 400, Type: TypeInvalidRequest, Message: fmt.Sprintf("the request body is not valid JSON: %s at byte %d", fmt.Sprintf(format, args...), at)}
}
