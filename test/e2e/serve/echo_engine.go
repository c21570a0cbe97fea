package serve

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
)

// echoEngine is a fake inference engine that implements the endpoints used by OpenAI's clients and
// echoes each request's input. Like a real engine, it keeps stored responses in memory, so only the
// replica that created a response can return it again.
type echoEngine struct {
	mu      sync.Mutex
	objects map[string]object
	seen    map[string]bool // prompts seen so far; a prompt that starts with "busy" is rejected once
	lastID  int
}

// echoEngineEnv is the environment variable that makes the test binary run as an echoEngine task.
const echoEngineEnv = "SCRIBE"

type object = map[string]any

func runEchoEngine() error {
	l, err := net.Listen("tcp", net.JoinHostPort(os.Getenv("LLMOS_HOST"), os.Getenv("LLMOS_PORT_HTTP")))
	if err != nil {
		return err
	}
	return http.Serve(l, &echoEngine{objects: map[string]object{}, seen: map[string]bool{}})
}

func (e *echoEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	path := strings.Split(strings.Trim(r.URL.Path, "/"), "/")
	if len(path) < 2 || path[0] != "v1" {
		_, _ = io.WriteString(w, "{}") // health check
		return
	}
	request := object{}
	if r.Method == http.MethodPost && strings.HasPrefix(r.Header.Get("Content-Type"), "multipart/") {
		if err := r.ParseMultipartForm(1 << 20); err != nil {
			writeJSON(w, http.StatusBadRequest, object{"error": object{"message": err.Error(), "type": "invalid_request_error"}})
			return
		}
		for _, files := range r.MultipartForm.File {
			size := fmt.Sprintf("%d bytes", files[0].Size)
			writeJSON(w, http.StatusOK, object{"text": size + " of sound", "created": 1, "data": []object{{"b64_json": base64.StdEncoding.EncodeToString([]byte(size))}}})
		}
		return
	}
	if r.Method == http.MethodPost {
		_ = json.NewDecoder(r.Body).Decode(&request) // some requests have no body
	}
	switch route := strings.Join(path[1:], "/"); {
	case route == "models":
		writeJSON(w, http.StatusOK, object{"object": "list", "data": []object{{"id": "org/scribe", "object": "model", "max_model_len": 4096}}})
	case route == "chat/completions":
		e.chat(w, request)
	case route == "completions":
		e.complete(w, request)
	case route == "embeddings":
		embed(w, request)
	case route == "responses":
		e.respond(w, request)
	case route == "responses/input_tokens":
		writeJSON(w, http.StatusOK, object{"object": "response.input_tokens", "input_tokens": len(fmt.Sprint(request["input"]))})
	case route == "audio/speech":
		w.Header().Set("Content-Type", "audio/mpeg")
		_, _ = fmt.Fprint(w, request["input"])
	case route == "images/generations":
		writeJSON(w, http.StatusOK, object{"created": 1, "data": []object{{"b64_json": base64.StdEncoding.EncodeToString([]byte(fmt.Sprint(request["prompt"])))}}})
	case route == "moderations":
		writeJSON(w, http.StatusOK, object{"id": "m", "model": request["model"], "results": []object{{"flagged": request["input"] == "bad", "categories": object{}, "category_scores": object{}}}})
	default:
		e.serveStored(w, r, path[1:], request)
	}
}

func writeJSON(w http.ResponseWriter, status int, what object) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(what)
}

// writeEvent sends one server-sent event.
func writeEvent(w http.ResponseWriter, what object) {
	w.Header().Set("Content-Type", "text/event-stream")
	if kind, ok := what["type"].(string); ok {
		_, _ = fmt.Fprintf(w, "event: %s\n", kind)
	}
	b, _ := json.Marshal(what) // cannot fail for these types
	_, _ = fmt.Fprintf(w, "data: %s\n\n", b)
	_ = http.NewResponseController(w).Flush()
}

func (e *echoEngine) newID(prefix string) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lastID++
	return fmt.Sprintf("%s_%s_%d", prefix, os.Getenv("LLMOS_JOB_ID"), e.lastID)
}

func (e *echoEngine) store(id string, what object) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.objects[id] = what
}

// chat echoes the last message. Some message prefixes have special effects:
//
//   - "busy": the first request is rejected with status 429.
//   - "wrong": every request is rejected with status 400.
//   - "wait FILE": the stream pauses until a writer opens and closes the named pipe FILE.
func (e *echoEngine) chat(w http.ResponseWriter, request object) {
	prompt := ""
	if messages, _ := request["messages"].([]any); len(messages) > 0 {
		prompt = fmt.Sprint(messages[len(messages)-1].(object)["content"])
	}
	e.mu.Lock()
	seen := e.seen[prompt]
	e.seen[prompt] = true
	e.mu.Unlock()
	switch {
	case strings.HasPrefix(prompt, "busy") && !seen:
		w.Header().Set("Retry-After-Ms", "1")
		writeJSON(w, http.StatusTooManyRequests, object{"error": object{"message": "busy", "type": "rate_limit_error"}})
		return
	case strings.HasPrefix(prompt, "wrong"):
		writeJSON(w, http.StatusBadRequest, object{"error": object{"message": "that is wrong", "type": "invalid_request_error", "code": "wrong"}})
		return
	}
	answer := object{"id": e.newID("chatcmpl"), "object": "chat.completion", "created": 1, "model": request["model"],
		"usage": object{"prompt_tokens": 2, "completion_tokens": 3, "total_tokens": 5}}
	message, finish := object{"role": "assistant", "content": "You said: " + prompt}, "stop"
	if tools, _ := request["tools"].([]any); len(tools) > 0 {
		function := tools[0].(object)["function"].(object)
		finish, message = "tool_calls", object{"role": "assistant", "content": nil, "tool_calls": []object{{"index": 0, "id": "call_1", "type": "function",
			"function": object{"name": function["name"], "arguments": `{"city":"Paris"}`}}}}
	}
	if request["stream"] != true {
		answer["choices"] = []object{{"index": 0, "message": message, "finish_reason": finish}}
		if request["store"] == true {
			e.store(answer["id"].(string), answer)
		}
		writeJSON(w, http.StatusOK, answer)
		return
	}
	usage := answer["usage"]
	delete(answer, "usage")
	answer["object"] = "chat.completion.chunk"
	piece := func(delta object, finish any) {
		answer["choices"] = []object{{"index": 0, "delta": delta, "finish_reason": finish}}
		writeEvent(w, answer)
	}
	if text, ok := message["content"].(string); ok {
		for _, word := range strings.SplitAfter(text, " ") {
			piece(object{"role": "assistant", "content": word}, nil)
			if pipe, ok := strings.CutPrefix(prompt, "wait "); ok && word == "You " {
				_, _ = os.ReadFile(pipe) // blocks until a writer closes the pipe
			}
		}
	} else {
		piece(message, nil)
	}
	piece(object{}, finish)
	if options, _ := request["stream_options"].(object); options["include_usage"] == true {
		answer["choices"], answer["usage"] = []object{}, usage
		writeEvent(w, answer)
	}
	_, _ = io.WriteString(w, "data: [DONE]\n\n")
}

func (e *echoEngine) complete(w http.ResponseWriter, request object) {
	answer := object{"id": e.newID("cmpl"), "object": "text_completion", "created": 1, "model": request["model"]}
	text := fmt.Sprint(request["prompt"], " and so on")
	if request["stream"] != true {
		answer["choices"] = []object{{"index": 0, "text": text, "finish_reason": "stop"}}
		writeJSON(w, http.StatusOK, answer)
		return
	}
	for _, word := range strings.SplitAfter(text, " ") {
		answer["choices"] = []object{{"index": 0, "text": word, "finish_reason": nil}}
		writeEvent(w, answer)
	}
	_, _ = io.WriteString(w, "data: [DONE]\n\n")
}

// embed returns the vector [length, 0.5] for each input. It uses base64 if requested, as OpenAI's
// clients do.
func embed(w http.ResponseWriter, request object) {
	texts, many := request["input"].([]any)
	if !many {
		texts = []any{request["input"]}
	}
	var data []object
	for i, text := range texts {
		vector := []float32{float32(len(fmt.Sprint(text))), 0.5}
		var shown any = vector
		if request["encoding_format"] == "base64" {
			var b []byte
			for _, x := range vector {
				b = binary.LittleEndian.AppendUint32(b, math.Float32bits(x))
			}
			shown = base64.StdEncoding.EncodeToString(b)
		}
		data = append(data, object{"object": "embedding", "index": i, "embedding": shown})
	}
	writeJSON(w, http.StatusOK, object{"object": "list", "model": request["model"], "data": data, "usage": object{"prompt_tokens": 1, "total_tokens": 1}})
}

// respond creates a response for the Responses API. A previous_response_id must refer to a response
// stored in this replica.
func (e *echoEngine) respond(w http.ResponseWriter, request object) {
	text := fmt.Sprint("You said: ", request["input"])
	if before, ok := request["previous_response_id"].(string); ok {
		e.mu.Lock()
		first := e.objects[before]
		e.mu.Unlock()
		if first == nil {
			writeJSON(w, http.StatusNotFound, object{"error": object{"message": "no such response: " + before}})
			return
		}
		text += fmt.Sprint(", after ", first["asked"])
	}
	id := e.newID("resp")
	answer := object{"id": id, "object": "response", "created_at": 1, "status": "completed", "model": request["model"], "asked": request["input"],
		"parallel_tool_calls": true, "tool_choice": "auto", "tools": []any{},
		"output": []object{{"type": "message", "id": "msg_1", "role": "assistant", "status": "completed", "content": []object{{"type": "output_text", "text": text, "annotations": []any{}}}}}}
	if request["background"] == true {
		answer["status"] = "in_progress"
	}
	e.store(id, answer)
	if request["stream"] != true {
		writeJSON(w, http.StatusOK, answer)
		return
	}
	writeEvent(w, object{"type": "response.created", "sequence_number": 0, "response": answer})
	for i, word := range strings.SplitAfter(text, " ") {
		writeEvent(w, object{"type": "response.output_text.delta", "sequence_number": i + 1, "item_id": "msg_1", "output_index": 0, "content_index": 0, "delta": word, "logprobs": []any{}})
	}
	writeEvent(w, object{"type": "response.completed", "sequence_number": 99, "response": answer})
}

// serveStored reads, updates and deletes stored objects under responses/ID and chat/completions/ID.
func (e *echoEngine) serveStored(w http.ResponseWriter, r *http.Request, path []string, request object) {
	if path[0] == "chat" {
		path = path[1:]
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	var it object
	if len(path) > 1 {
		it = e.objects[path[1]]
	}
	verb := r.Method + strings.Join(path[min(2, len(path)):], "/")
	switch {
	case it == nil:
		writeJSON(w, http.StatusNotFound, object{"error": object{"message": "there is none such here"}})
	case verb == "GETinput_items", verb == "GETmessages":
		writeJSON(w, http.StatusOK, object{"object": "list", "has_more": false, "first_id": "i", "last_id": "i", "data": []object{{"id": "i", "type": "message", "role": "user", "content": []any{}}}})
	case verb == "GET" && r.URL.Query().Get("stream") == "true":
		writeEvent(w, object{"type": "response.output_text.delta", "sequence_number": 1, "item_id": "msg_1", "output_index": 0, "content_index": 0, "delta": fmt.Sprint("You said: ", it["asked"]), "logprobs": []any{}})
	case verb == "GET":
		writeJSON(w, http.StatusOK, it)
	case verb == "POSTcancel":
		it["status"] = "cancelled"
		writeJSON(w, http.StatusOK, it)
	case verb == "POST":
		it["metadata"] = request["metadata"]
		writeJSON(w, http.StatusOK, it)
	case verb == "DELETE":
		delete(e.objects, path[1])
		writeJSON(w, http.StatusOK, object{"id": path[1], "object": "deleted", "deleted": true})
	default:
		writeJSON(w, http.StatusMethodNotAllowed, object{"error": object{"message": "what is " + verb + "?"}})
	}
}
