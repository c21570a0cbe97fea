package gateway

import (
	"sync"
	"time"

	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/balance"
	"llmos/server/gateway/openai"
)

// exchange holds the state of one request and its response. Each client connection reuses a single
// exchange for all requests.
//
// Add a field to the part that has the field's lifetime. Each part is reset as a whole, so that no
// value leaks into the next request or attempt.
type exchange struct {
	g *Gateway
	c *clientConn

	requestState
	attemptState
	meter openai.UsageMeter // reset for each attempt, but keeps its buffers

	// The disconnect watcher reads these fields from another goroutine. Both are nil between attempts.
	mu       sync.Mutex
	upstream *upstreamConn  // connection of the current attempt; closed by abortUpstream
	hedge    *hedgedRequest // nil if no hedged request is in flight
}

// requestState lasts from the request's head to the end of the response.
type requestState struct {
	caller     caller
	route      *route       // route to the target service
	rateLimits []*rateLimit // limits that the request counts against

	isModelAPI        bool   // request to an OpenAI endpoint; fully buffered and retryable
	isControl         bool   // the request is for a control endpoint of the engine
	storesResponse    bool   // the replica stores the response for later retrieval
	tryNextOnNotFound bool   // on status 404, try the next candidate replica
	pathPrefix        []byte // /services/NAME; stripped before forwarding to a plain service
	endpoint          string // the engine's path of a model request
	modelReq          openai.ModelRequest
	engineRoute       inference.Route // the zero value if the service has no known engine
	adapterModel      string          // if not empty, replaces the model in the body
	addsAdapterPath   bool            // the body also needs the adapter in lora_path
	pooledBody        *[]byte         // from bodyBufferPool
	body              []byte          // buffered request body
	bodyComplete      bool            // body holds the entire request body
	decompressed      bool            // the client sent a compressed body
	reservedBytes     int64           // bytes reserved from Gateway.bodyMemory
	pickReq           balance.Request
	arrived           time.Time
	deadline          time.Time

	tries             int
	brokenConns       int       // connections that broke after the replica may have started work
	failedReplica     *replica  // replica whose error status caused a retry
	replicaExits      int       // replicas that exited while handling the request
	blamedCrashes     int       // crashes that the request is suspected of causing
	crashedTryAt      time.Time // when the request was sent to the replica that crashed last
	cachedFingerprint uint64    // result of fingerprint; 0 until computed
	tried             []string  // IDs of the replicas that failed to answer
	hedgeAt           time.Time // when to send a hedged request; zero means never
	hedgedForStall    bool      // the request was hedged because the first replica appears stalled

	status          int           // response status for the client; 0 until a response begins
	responseStarted bool          // part of the response has been sent to the client
	responseEnded   bool          // the response is complete, possibly ending in an error event
	names           *nameReplacer // nil if the response body is forwarded unchanged
}

// attemptState lasts while one replica handles the request.
type attemptState struct {
	replica        *replica
	weights        *pb.WeightVersion // what the replica had loaded when the attempt began; nil if the service follows nothing
	framing        responseFraming
	buffered       []byte    // response bytes held back until an event or JSON body is complete
	firstByteAt    time.Time // when the first response byte arrived
	prefillDone    bool      // the first event has arrived, so the prompt has been processed
	firstContentAt time.Time // when the first response content arrived
}

// beginRequest resets the exchange for the request whose head has just been read. Only the capacity
// of slices is kept.
func (ex *exchange) beginRequest() {
	ex.requestState = requestState{
		arrived:      ex.c.requestStart,
		crashedTryAt: ex.c.requestStart,
		rateLimits:   ex.rateLimits[:0],
		tried:        ex.tried[:0],
	}
	ex.beginAttempt(nil)
}

// beginAttempt resets the exchange for an attempt on r.
func (ex *exchange) beginAttempt(r *replica) {
	ex.attemptState = attemptState{replica: r, buffered: ex.buffered[:0]}
	if r != nil {
		ex.weights = r.endpoint.Load().Weights
	}
}
