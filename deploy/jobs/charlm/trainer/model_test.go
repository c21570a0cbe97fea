package trainer

import (
	"math"
	"testing"
)

// sample is one training example: a context and the character that follows it.
type sample struct {
	context []byte
	next    byte
}

func newSamples(shape Shape) []sample {
	var out []sample
	for i := range 5 {
		context := make([]byte, shape.Context)
		for t := range context {
			context[t] = byte((i*7 + t*3) % shape.Vocab)
		}
		out = append(out, sample{context, byte((i * 5) % shape.Vocab)})
	}
	return out
}

// TestGradientMatchesFiniteDifferences checks backpropagation for every parameter. The layer sizes
// cover both the unrolled loops and their remainders.
func TestGradientMatchesFiniteDifferences(t *testing.T) {
	for _, shape := range []Shape{{Vocab: 7, Context: 3, Embed: 3, Hidden: 5}, {Vocab: 4, Context: 4, Embed: 2, Hidden: 8}, {Vocab: 2, Context: 1, Embed: 1, Hidden: 1}} {
		net, err := NewNet(shape, 3)
		if err != nil {
			t.Fatal(err)
		}
		for i := range net.layers.w2 {
			net.layers.w2[i] *= 10 // larger gradients, so that rounding does not hide an error
		}
		data := newSamples(shape)
		loss := func() (sum float64) {
			for _, s := range data {
				sum += net.Loss(s.context, s.next)
			}
			return sum
		}
		grad := make([]float32, shape.NumParams())
		var total float64
		for _, s := range data {
			total += net.AccumulateGradient(grad, s.context, s.next)
		}
		if want := loss(); math.Abs(total-want) > 1e-9 {
			t.Errorf("%+v: AccumulateGradient() returned loss %v, want %v as from Loss()", shape, total, want)
		}
		nonzero := 0
		for i := range net.Params {
			const h = 1.0 / 256
			old := net.Params[i]
			net.Params[i] = old + h
			up := loss()
			net.Params[i] = old - h
			slope := (up - loss()) / (2 * h)
			net.Params[i] = old
			if diff := math.Abs(slope - float64(grad[i])); diff > 2e-3*math.Max(1, math.Abs(slope)) {
				t.Errorf("%+v: parameter %d: gradient = %v, want the finite difference %v", shape, i, grad[i], slope)
			}
			if grad[i] != 0 {
				nonzero++
			}
		}
		if nonzero < shape.NumParams()/2 {
			t.Errorf("%+v: only %d of %d parameters have a nonzero gradient, want at least half", shape, nonzero, shape.NumParams())
		}
	}
}

func TestPredictedProbabilitiesSumToOne(t *testing.T) {
	net, err := NewNet(Shape{Vocab: 96, Context: 8, Embed: 4, Hidden: 16}, 1)
	if err != nil {
		t.Fatal(err)
	}
	p := make([]float32, 96)
	net.Predict(make([]byte, 8), p)
	var sum float64
	for _, x := range p {
		sum += float64(x)
	}
	if math.Abs(sum-1) > 1e-5 {
		t.Errorf("the predicted probabilities sum to %v, want 1", sum)
	}
	if loss := net.Loss(make([]byte, 8), 5); math.Abs(loss-math.Log(96)) > 0.5 {
		t.Errorf("the untrained model has loss %v, want about %v", loss, math.Log(96))
	}
}

func TestAdamConvergesOnQuadratic(t *testing.T) {
	params := []float32{3, -2}
	adam := NewAdam(2)
	for step := 1; step <= 500; step++ {
		adam.Step(params, []float32{2 * (params[0] - 1), 8 * (params[1] - 1)}, step, 0.05)
	}
	for i, p := range params {
		if math.Abs(float64(p)-1) > 0.05 {
			t.Errorf("parameter %d = %v after 500 steps, want 1", i, p)
		}
	}
}

func TestNeuralNetRejectsInvalidLayerSizes(t *testing.T) {
	for _, s := range []Shape{{}, {Vocab: 300, Context: 1, Embed: 1, Hidden: 1}, {Vocab: 96, Context: 60000, Embed: 60000, Hidden: 60000}} {
		if _, err := NewNet(s, 1); err == nil {
			t.Errorf("NewNet(%+v) succeeded, want an error", s)
		}
	}
}

func BenchmarkGradient(b *testing.B) {
	shape := Shape{Vocab: 96, Context: 16, Embed: 16, Hidden: 160}
	net, err := NewNet(shape, 1)
	if err != nil {
		b.Fatal(err)
	}
	grad := make([]float32, shape.NumParams())
	context := make([]byte, shape.Context)
	for b.Loop() {
		net.AccumulateGradient(grad, context, 1)
	}
}
