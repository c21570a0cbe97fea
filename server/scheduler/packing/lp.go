package packing

import "math"

// lpColumn is a column of the linear program: the resources that one unit of an activity uses, and
// its objective value.
type lpColumn struct {
	rows  []int32
	uses  []float64 // non-negative coefficient for each entry of rows
	worth float64
}

// simplexSolver maximizes sum(worth*x) subject to sum(uses*x) <= supply and x >= 0. It uses the
// revised simplex method with a dense inverse.
//
// Columns may be added between pivots (column generation). Supplies are positive, so the slack
// variables form the initial basis. Ties in the ratio test are broken lexicographically, which
// prevents cycling.
type simplexSolver struct {
	rows     int
	inverse  [][]float64 // inverse of the basis matrix
	basic    []float64   // value of the basic variable, by row
	dual     []float64   // dual value, by row
	value    float64
	pool     []lpColumn
	pivots   int
	entering []float64 // scratch: the entering column in terms of the basis
}

const (
	minReducedCost    = 1e-7  // a column enters the basis only above this reduced cost
	minPivot          = 1e-9  // smallest acceptable pivot element
	ratioTieTolerance = 1e-10 // relative difference below which two ratios are equal
)

func newSimplexSolver(supply []float64) *simplexSolver {
	n := len(supply)
	x := &simplexSolver{rows: n, inverse: make([][]float64, n), basic: append([]float64(nil), supply...),
		dual: make([]float64, n), entering: make([]float64, n)}
	cells := make([]float64, n*n)
	for i := range n {
		x.inverse[i] = cells[i*n : (i+1)*n]
		x.inverse[i][i] = 1
	}
	return x
}

// reducedCost returns the objective gain from one unit of c at the current dual values.
func (s *simplexSolver) reducedCost(c *lpColumn) float64 {
	gain := c.worth
	for k, row := range c.rows {
		gain -= s.dual[row] * c.uses[k]
	}
	return gain
}

// pickEnteringColumn returns the index in s.pool of the column with the greatest gain, or -row-2
// for the slack of a row. It returns -1 if no column improves the objective.
func (s *simplexSolver) pickEnteringColumn() int {
	best, highest := -1, minReducedCost
	for i := range s.pool {
		if gain := s.reducedCost(&s.pool[i]); gain > highest {
			best, highest = i, gain
		}
	}
	for row := range s.rows { // a slack can enter if the row's dual value is negative
		if gain := -s.dual[row]; gain > highest {
			best, highest = -row-2, gain
		}
	}
	return best
}

// pivotOn brings a column into the basis. at is a result of pickEnteringColumn. pivotOn returns
// false if the program is unbounded, which cannot happen with positive supplies and coefficients.
func (s *simplexSolver) pivotOn(at int) bool {
	gain := s.expressInBasis(at)
	leave := s.pickLeavingRow()
	if leave < 0 {
		return false
	}
	pivot := s.inverse[leave]
	scale := 1 / s.entering[leave]
	for k := range pivot {
		pivot[k] *= scale
	}
	s.basic[leave] *= scale
	for i := range s.rows {
		if f := s.entering[i]; i != leave && f != 0 {
			row := s.inverse[i]
			for k, p := range pivot {
				if p != 0 {
					row[k] -= f * p
				}
			}
			s.basic[i] = max(0, s.basic[i]-f*s.basic[leave])
		}
	}
	for k, p := range pivot {
		s.dual[k] += gain * p
	}
	s.value += gain * s.basic[leave]
	s.pivots++
	return true
}

// expressInBasis stores column at, expressed in the current basis, in s.entering and returns the
// column's reduced cost.
func (s *simplexSolver) expressInBasis(at int) float64 {
	if at < 0 {
		row := -at - 2
		for i := range s.rows {
			s.entering[i] = s.inverse[i][row]
		}
		return -s.dual[row]
	}
	c := &s.pool[at]
	for i := range s.rows {
		sum := 0.0
		for k, row := range c.rows {
			sum += s.inverse[i][row] * c.uses[k]
		}
		s.entering[i] = sum
	}
	return s.reducedCost(c)
}

// pickLeavingRow performs the ratio test and returns the row that leaves the basis, or -1.
func (s *simplexSolver) pickLeavingRow() int {
	leave, lowest := -1, math.Inf(1)
	for i := range s.rows {
		if s.entering[i] <= minPivot {
			continue
		}
		ratio := s.basic[i] / s.entering[i]
		tied := leave >= 0 && math.Abs(ratio-lowest) <= ratioTieTolerance*(1+math.Abs(lowest))
		if leave < 0 || (!tied && ratio < lowest) || (tied && s.lexLess(i, leave)) {
			leave, lowest = i, ratio
		}
	}
	return leave
}

// lexLess reports whether row i of the inverse is lexicographically less than row j, after dividing
// each row by its pivot element.
func (s *simplexSolver) lexLess(i, j int) bool {
	a, b := s.inverse[i], s.inverse[j]
	for k := range s.rows {
		p, q := a[k]/s.entering[i], b[k]/s.entering[j]
		if p != q {
			return p < q
		}
	}
	return false
}
