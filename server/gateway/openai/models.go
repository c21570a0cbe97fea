package openai

import "encoding/json"

// Model is the OpenAI model object.
type Model struct {
	ID      string `json:"id"`
	Object  string `json:"object"` // always "model"
	Created int64  `json:"created"`
	OwnedBy string `json:"owned_by"`
	MaxLen  int64  `json:"max_model_len,omitempty"` // vLLM extension
	Parent  string `json:"parent,omitempty"`
}

// ModelList is the response of GET /v1/models.
type ModelList struct {
	Object string  `json:"object"` // always "list"
	Data   []Model `json:"data"`
}

// maxEngineModels is the maximum number of models in an engine's list. A longer list is ignored.
const maxEngineModels = 1000

// EngineModel is an entry in an engine's /v1/models response.
type EngineModel struct {
	ID      string `json:"id"`
	MaxLen  int64  `json:"max_model_len"` // context length in tokens, including the response; 0 if unknown
	Parent  string `json:"parent"`        // base model of an adapter; empty for a base model
	Root    string `json:"root"`          // location of the weights
	OwnedBy string `json:"owned_by"`      // vLLM and SGLang report their own name
}

// ParseEngineModels parses an engine's /v1/models response. It returns nil if the response is
// invalid.
func ParseEngineModels(text []byte) []EngineModel {
	var list struct {
		Data []EngineModel `json:"data"`
	}
	if json.Unmarshal(text, &list) != nil || len(list.Data) > maxEngineModels {
		return nil
	}
	return list.Data
}

// MaxContextLength returns the context length of the named model, or 0 if unknown. The engine may
// use another name for the model. If no entry matches and the list has exactly one base model, that
// model's length is used.
func MaxContextLength(models []EngineModel, name string) (n int64) {
	bases := 0
	for _, m := range models {
		if m.ID == name {
			return m.MaxLen
		}
		if m.Parent == "" {
			n = m.MaxLen
			bases++
		}
	}
	if bases != 1 {
		return 0
	}
	return n
}
