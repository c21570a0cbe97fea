package main

import "container/heap"

// engineSpec describes the model and hardware of a replica. Each engine step reads the weights
// once, reads the KV cache of all active sequences, and computes the step's tokens. A step takes
// the longer of the memory time and the compute time, plus a fixed overhead.
type engineSpec struct {
	name             string
	devices          int
	parameters       float64 // number of model parameters
	layersTimesWidth float64 // layers times model width; determines the attention cost per token pair
	weights          float64 // bytes
	kvBytesPerToken  float64 // KV cache bytes per token
	bandwidth        float64 // achieved memory bandwidth of all GPUs, in bytes/s
	flops            float64 // achieved floating-point operations per second
	stepOverhead     float64 // fixed overhead per step, in seconds
	kvCacheBytes     float64 // KV cache size in bytes
	maxBatchTokens   int     // maximum tokens computed per step
	maxSequences     int     // maximum concurrent requests
}

// llama70B is Llama 3.1 70B with 16-bit weights on four 80 GB A100 GPUs, which is hardware from the
// time of the trace. The values come from these sources:
//
//   - NVIDIA's data sheet lists 312 Tflop/s and 2.04 TB/s per GPU. Engines with tensor parallelism
//     reach about 50% of the compute and 80% of the bandwidth.
//   - The model's config.json has 80 layers, a width of 8,192, and 8 KV heads of size 128.
//   - The KV cache gets 90% of GPU memory (vLLM's gpu_memory_utilization), minus the weights and 2
//     GB of working memory per GPU.
//   - vLLM's defaults for this GPU are 2,048 tokens per step and 256 sequences.
var llama70B = engineSpec{
	name: "Llama 3.1 70B, 4 A100", devices: 4,
	parameters: 70.6e9, layersTimesWidth: 80 * 8192, weights: 141.2e9, kvBytesPerToken: 2 * 80 * 8 * 128 * 2,
	bandwidth: 4 * 2.04e12 * 0.8, flops: 4 * 312e12 * 0.5, stepOverhead: 0.003,
	kvCacheBytes:   4*(0.9*80e9-2e9) - 141.2e9,
	maxBatchTokens: 2048, maxSequences: 256,
}

// stepDuration returns the seconds that a step takes to compute the given number of tokens.
// inMemory is the number of tokens that the step's sequences have in the KV cache. pairs is the
// number of attention pairs: the sum, over all computed tokens, of the number of preceding tokens.
func (s *engineSpec) stepDuration(tokens, inMemory int, pairs float64) float64 {
	read := (s.weights + float64(inMemory)*s.kvBytesPerToken) / s.bandwidth
	compute := (2*s.parameters*float64(tokens) + 4*s.layersTimesWidth*pairs) / s.flops
	return max(read, compute) + s.stepOverhead
}

// routedRequest is a request that has been sent to a replica.
type routedRequest struct {
	*request
	engine                    *engine
	gateway                   int
	sent                      float64 // seconds
	firstTokenAt, lastTokenAt float64 // times of the first and last output token, in seconds
	cached                    int     // prompt tokens found in the cache
	prefillLeft               int     // prompt tokens that remain to be computed
	lastStep                  int64   // step that produces the last output token
	privateBlocks             int     // reserved blocks that are not part of a cache entry
}

// engine simulates one replica. It uses continuous batching with chunked prefill, and admits
// requests in arrival order.
type engine struct {
	*engineSpec
	id           int
	slowdown     float64 // multiplier for the step duration; 1 is normal speed
	cache        *cache
	waiting      []*routedRequest
	prefilling   []*routedRequest // requests in the prefill phase, in admission order
	decoding     decodeHeap
	decodeTokens int // KV cache tokens of the requests in decoding
	steps        int64
	stepEnd      float64 // end time of the current step
	working      bool
	busy         float64 // total duration of all steps, in seconds
	started      float64 // time at which the GPUs were allocated, in seconds
	ready        float64 // time from which the replica accepts requests, in seconds
	stopped      float64 // stop time in seconds; 0 while running
	draining     bool
	chunks       []int // tokens that the current step computes for each request in prefilling
}

func newEngine(id int, m *engineSpec, slow float64) *engine {
	return &engine{engineSpec: m, id: id, slowdown: slow, cache: newCache(int(m.kvCacheBytes / m.kvBytesPerToken / blockTokens))}
}

func (e *engine) outstanding() int { return len(e.waiting) + len(e.prefilling) + len(e.decoding) }

// startStep builds the batch for the next step. The engine becomes idle if there is no work.
func (e *engine) startStep(now float64) {
	budget := e.maxBatchTokens - len(e.decoding)
	tokens, inMemory, pairs := len(e.decoding), e.decodeTokens, float64(e.decodeTokens)
	e.chunks = e.chunks[:0]
	for i := 0; budget > 0; i++ {
		if i == len(e.prefilling) && !e.admit() {
			break
		}
		f := e.prefilling[i]
		chunk := min(f.prefillLeft, budget)
		e.chunks = append(e.chunks, chunk)
		done := f.prompt - f.prefillLeft
		budget -= chunk
		tokens += chunk
		inMemory += done
		pairs += float64(chunk) * (float64(done) + float64(chunk)/2)
	}
	e.working = tokens > 0
	if e.working {
		took := e.stepDuration(tokens, inMemory, pairs) * e.slowdown
		e.stepEnd = now + took
		e.busy += took
	}
}

func (e *engine) admit() bool {
	if len(e.waiting) == 0 || len(e.prefilling)+len(e.decoding) >= e.maxSequences || !e.cache.reserve(e.waiting[0]) {
		return false
	}
	f := e.waiting[0]
	e.waiting = e.waiting[1:]
	f.prefillLeft = f.prompt - f.cached
	e.prefilling = append(e.prefilling, f)
	return true
}

// finishStep completes the current step. It calls began for each request that produced its first
// token, and done for each request that finished.
func (e *engine) finishStep(began, done func(*routedRequest)) {
	e.steps++
	e.decodeTokens += len(e.decoding)
	for len(e.decoding) > 0 && e.decoding[0].lastStep <= e.steps {
		e.complete(heap.Pop(&e.decoding).(*routedRequest), done)
	}
	kept := e.prefilling[:0]
	for i, f := range e.prefilling {
		if i < len(e.chunks) {
			f.prefillLeft -= e.chunks[i]
		}
		if f.prefillLeft > 0 {
			kept = append(kept, f)
			continue
		}
		f.firstTokenAt = e.stepEnd
		e.cache.markComputed(f, f.prompt/blockTokens)
		e.decodeTokens += f.prompt + 1
		f.lastStep = e.steps + int64(f.answer) - 1
		began(f)
		if f.answer <= 1 {
			e.complete(f, done)
		} else {
			heap.Push(&e.decoding, f)
		}
	}
	e.prefilling = kept
}

func (e *engine) complete(f *routedRequest, done func(*routedRequest)) {
	f.lastTokenAt = e.stepEnd
	e.decodeTokens -= f.prompt + max(f.answer, 1)
	e.cache.markComputed(f, (f.prompt+f.answer)/blockTokens)
	e.cache.release(f)
	done(f)
}

// decodeHeap is a min-heap of decoding requests, ordered by the step in which each request
// finishes.
type decodeHeap []*routedRequest

func (h decodeHeap) Len() int           { return len(h) }
func (h decodeHeap) Less(i, j int) bool { return h[i].lastStep < h[j].lastStep }
func (h decodeHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }

// Push implements heap.Interface.
func (h *decodeHeap) Push(x any) { *h = append(*h, x.(*routedRequest)) }

// Pop implements heap.Interface.
func (h *decodeHeap) Pop() any {
	old := *h
	f := old[len(old)-1]
	*h = old[:len(old)-1]
	return f
}
