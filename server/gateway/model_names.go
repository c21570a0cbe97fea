package gateway

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
	"sync"

	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// This file translates between a service's model names and the name that an engine uses. The engine's name is
// often the model's path on the node, which clients must not see.

// modelListOf returns the replica's cached model list, or nil.
func (s *service) modelListOf(r *replica) *modelList {
	s.mu.Lock()
	defer s.mu.Unlock()
	return r.models.list
}

// learnModelName fetches the replica's model list, if the request needs the list and the list is missing or
// has been expired. SGLang changes its model's name when it loads other weights.
func (ex *exchange) learnModelName(r *replica) {
	if !(ex.isModelAPI && ex.route.engine.HasOneModelName) && !ex.engineRoute.ShowsModelPath {
		return
	}
	s := ex.route.svc
	s.mu.Lock()
	isCurrent := r.models.list != nil && !r.models.fetchedAt.IsZero()
	s.mu.Unlock()
	if !isCurrent {
		ex.g.refreshModelLists(s, modelListTTL)
	}
}

// engineModelName returns the name under which r's engine serves the base model, if the engine may reject the
// service's names. Otherwise, it returns "".
func (ex *exchange) engineModelName(r *replica) string {
	if name := r.endpoint.Load().EngineModel; name != "" || !ex.route.engine.HasOneModelName {
		return name
	}
	if l := ex.route.svc.modelListOf(r); l != nil {
		if at := slices.IndexFunc(l.models, func(m openai.EngineModel) bool { return m.Parent == "" }); at >= 0 {
			return l.models[at].ID
		}
	}
	return ""
}

// modelForReplica returns the encoded model name that r's engine needs instead of the client's name, or
// nil.
func (ex *exchange) modelForReplica(r *replica) []byte {
	if ex.adapterModel != "" {
		member := openai.ModelMember(ex.adapterModel)
		if ex.addsAdapterPath {
			member = openai.AppendAdapterPath(member, ex.pickReq.Adapter)
		}
		return member
	}
	if ex.pickReq.Adapter == "" && ex.modelReq.CanReplaceModel() && ex.route.namesBaseModel(ex.modelReq.Model) {
		if name := ex.engineModelName(r); name != "" && name != ex.modelReq.Model {
			return openai.ModelMember(name)
		}
	}
	return nil
}

// namesBaseModel reports whether name is one of the service's own names.
func (w *route) namesBaseModel(name string) bool {
	return slices.Contains(w.Models, name) || name == w.Name
}

// newNameReplacer returns the replacer for a response of the current replica, or nil if the response needs none.
func (ex *exchange) newNameReplacer(resp *http1.Response) *nameReplacer {
	n := nameReplacer{shortensSourcePaths: ex.route.engine.ErrorsShowSourcePaths && resp.Status >= 400 && !ex.isControl}
	switch {
	case len(ex.route.Models) == 0:
	case ex.engineRoute.ShowsModelPath:
		if l := ex.route.svc.modelListOf(ex.replica); l != nil {
			for _, m := range l.models {
				for _, name := range []string{m.ID, m.Root} {
					if m.Parent == "" && strings.HasPrefix(name, "/") {
						n.add("", name, ex.route.Models[0])
					}
				}
			}
		}
	case ex.isModelAPI:
		asked := ex.modelReq.Model
		if asked == "" {
			asked = ex.route.Models[0]
		}
		for _, name := range [...]string{ex.adapterModel, ex.engineModelName(ex.replica)} {
			if name != "" && name != asked && hasJSONBody(resp) {
				n.add(`"model":`, name, asked)
				n.add(`"model": `, name, asked)
			}
		}
	}
	if len(n.pairs) == 0 && !n.shortensSourcePaths || slices.ContainsFunc(resp.Fields, func(f http1.Field) bool { return f.Kind == http1.FieldContentEncoding }) {
		return nil
	}
	return &nameReplacer{pairs: n.pairs, shortensSourcePaths: n.shortensSourcePaths}
}

// hasJSONBody reports whether the body is one JSON value or a stream of JSON values.
func hasJSONBody(resp *http1.Response) bool {
	return slices.ContainsFunc(resp.Fields, func(f http1.Field) bool {
		return f.Kind == http1.FieldContentType && (bytes.Contains(f.Value, []byte("json")) || hasPrefixFold(f.Value, "text/event-stream"))
	})
}

// nameReplacer replaces JSON strings in a response that arrives in parts. Generated text never matches, because
// its quotes are escaped.
type nameReplacer struct {
	pairs [][2][]byte // old and new text
	held  []byte      // end of the previous part, which may be the start of an old text

	shortensSourcePaths bool // also remove the directories from a Python traceback
}

// sourceDirectory matches the start of a traceback's line in a JSON string, up to the file's name.
var sourceDirectory = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`(File \\")/[^"]*/`) })

// add makes n replace the JSON string from with the JSON string to, where the string follows prefix.
func (n *nameReplacer) add(prefix, from, to string) {
	n.pairs = append(n.pairs, [2][]byte{append([]byte(prefix), openai.ModelMember(from)...), append([]byte(prefix), openai.ModelMember(to)...)})
}

// replace returns the bytes to send for the next part of the response.
func (n *nameReplacer) replace(part []byte, end bool) (out []byte) {
	if len(n.held) > 0 {
		part, n.held = append(n.held, part...), nil
	}
	if n.shortensSourcePaths {
		if !end && len(part) < maxBufferedBytes {
			n.held = bytes.Clone(part)
			return nil
		}
		part = sourceDirectory().ReplaceAll(part, []byte("$1"))
	}
	for {
		at, pair := len(part), -1
		for i, p := range n.pairs {
			if found := bytes.Index(part[:min(len(part), at+len(p[0]))], p[0]); found >= 0 && found < at {
				at, pair = found, i
			}
		}
		if pair < 0 {
			break
		}
		out = append(append(out, part[:at]...), n.pairs[pair][1]...)
		part = part[at+len(n.pairs[pair][0]):]
	}
	keep := len(part)
	for _, p := range n.pairs {
		for from := max(len(part)-len(p[0])+1, 0); from < keep && !end; from++ {
			if bytes.HasPrefix(p[0], part[from:]) {
				keep = from
			}
		}
	}
	n.held = bytes.Clone(part[keep:])
	if out == nil {
		return part[:keep]
	}
	return append(out, part[:keep]...)
}
