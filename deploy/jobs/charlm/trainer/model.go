package trainer

import (
	"fmt"
	"math"
	"math/rand/v2"
)

// This file implements a small character-level language model. The embeddings of the preceding
// characters are concatenated and passed through one tanh hidden layer to a softmax over the next
// character.
//
// The parameters are one flat vector, so that a single all-reduce sums the whole gradient.
// Backpropagation is written by hand and tested against finite differences.

// Shape holds the dimensions of the model. Each dimension is at least 1.
type Shape struct {
	Vocab   int `json:"vocab"`   // number of distinct symbols, at most 256
	Context int `json:"context"` // length of the context window
	Embed   int `json:"embed"`   // embedding size
	Hidden  int `json:"hidden"`  // number of hidden units
}

// maxParams is the maximum number of model parameters.
const maxParams = 1 << 26

// Validate returns an error if a dimension or the parameter count is out of range.
func (s Shape) Validate() error {
	for _, v := range []int{s.Vocab, s.Context, s.Embed, s.Hidden} {
		if v < 1 || v > 1<<16 {
			return fmt.Errorf("invalid model shape %+v: every size must be from 1 to %d", s, 1<<16)
		}
	}
	if s.Vocab > 256 || s.NumParams() > maxParams {
		return fmt.Errorf("model shape %+v has %d parameters; the limits are %d parameters and a vocabulary of 256 characters", s, s.NumParams(), maxParams)
	}
	return nil
}

func (s Shape) inputSize() int { return s.Context * s.Embed }

// NumParams returns the number of model parameters.
func (s Shape) NumParams() int {
	return s.Vocab*s.Embed + s.inputSize()*s.Hidden + s.Hidden + s.Vocab*s.Hidden + s.Vocab
}

// layerViews holds per-layer slices of a flat parameter or gradient vector.
type layerViews struct {
	embed []float32 // [vocab][embed]
	w1    []float32 // [context*embed][hidden]
	b1    []float32 // [hidden]
	w2    []float32 // [vocab][hidden]
	b2    []float32 // [vocab]
}

func (s Shape) splitIntoLayers(flat []float32) layerViews {
	cut := func(n int) []float32 {
		part := flat[:n:n]
		flat = flat[n:]
		return part
	}
	return layerViews{embed: cut(s.Vocab * s.Embed), w1: cut(s.inputSize() * s.Hidden), b1: cut(s.Hidden),
		w2: cut(s.Vocab * s.Hidden), b2: cut(s.Vocab)}
}

// Net is a model and its parameters. It is not safe for concurrent use.
type Net struct {
	Shape  Shape
	Params []float32  // updated by the optimizer
	layers layerViews // slices of Params

	// Scratch buffers for one sample.
	x, dx, h, dh, p []float32
}

// NewNet returns a model whose initial parameters depend only on shape and seed.
func NewNet(shape Shape, seed uint64) (*Net, error) {
	if err := shape.Validate(); err != nil {
		return nil, err
	}
	n := &Net{Shape: shape, Params: make([]float32, shape.NumParams()), x: make([]float32, shape.inputSize()), dx: make([]float32, shape.inputSize()),
		h: make([]float32, shape.Hidden), dh: make([]float32, shape.Hidden), p: make([]float32, shape.Vocab)}
	n.layers = shape.splitIntoLayers(n.Params)
	r := rand.New(rand.NewPCG(seed, 0x6c6c6d6f73))
	fill := func(v []float32, deviation float64) {
		for i := range v {
			v[i] = float32(r.NormFloat64() * deviation)
		}
	}
	fill(n.layers.embed, 0.5)
	fill(n.layers.w1, 1/math.Sqrt(float64(shape.inputSize())))
	// Small output weights make the first prediction nearly uniform, so the loss starts at
	// ln(vocab).
	fill(n.layers.w2, 0.1/math.Sqrt(float64(shape.Hidden)))
	return n, nil
}

// Predict fills p with the probability of each next symbol. p must have length Vocab, and context
// must have length Context.
func (n *Net) Predict(context []byte, p []float32) {
	n.forward(context)
	copy(p, n.p)
}

// Loss returns the negative log probability, in nats, of next following context.
func (n *Net) Loss(context []byte, next byte) float64 {
	n.forward(context)
	return -math.Log(math.Max(float64(n.p[next]), math.SmallestNonzeroFloat32))
}

// forward runs the forward pass. It stores the input in n.x, the hidden activations in n.h and the
// probabilities in n.p.
func (n *Net) forward(context []byte) {
	e := n.Shape.Embed
	for t, c := range context[:n.Shape.Context] {
		copy(n.x[t*e:(t+1)*e], n.layers.embed[int(c)*e:(int(c)+1)*e])
	}
	copy(n.h, n.layers.b1)
	addVectorMatrixProduct(n.h, n.layers.w1, n.x)
	for j, v := range n.h {
		n.h[j] = float32(math.Tanh(float64(v)))
	}
	hidden := n.Shape.Hidden
	largest := float32(math.Inf(-1))
	for v := range n.p {
		n.p[v] = n.layers.b2[v] + dot(n.layers.w2[v*hidden:(v+1)*hidden], n.h)
		largest = max(largest, n.p[v])
	}
	var total float64
	for v, logit := range n.p {
		e := math.Exp(float64(logit - largest))
		n.p[v] = float32(e)
		total += e
	}
	scale := float32(1 / total)
	for v := range n.p {
		n.p[v] *= scale
	}
}

// AccumulateGradient adds the gradient of one sample's loss to grad and returns the loss. grad must
// be as long as Params.
func (n *Net) AccumulateGradient(grad []float32, context []byte, next byte) float64 {
	loss := n.Loss(context, next)
	g := n.Shape.splitIntoLayers(grad)
	hidden, e := n.Shape.Hidden, n.Shape.Embed
	clear(n.dh)
	for v, p := range n.p {
		if v == int(next) {
			p--
		}
		g.b2[v] += p
		backpropOutputUnit(g.w2[v*hidden:(v+1)*hidden], n.dh, n.layers.w2[v*hidden:(v+1)*hidden], n.h, p)
	}
	for j, h := range n.h {
		n.dh[j] *= 1 - h*h
		g.b1[j] += n.dh[j]
	}
	for k, x := range n.x {
		n.dx[k] = backpropInputUnit(g.w1[k*hidden:(k+1)*hidden], n.layers.w1[k*hidden:(k+1)*hidden], n.dh, x)
	}
	for t, c := range context[:n.Shape.Context] {
		row := g.embed[int(c)*e : (int(c)+1)*e]
		for i, d := range n.dx[t*e : (t+1)*e] {
			row[i] += d
		}
	}
	return loss
}
