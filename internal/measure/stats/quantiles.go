package stats

import (
	"math"

	"gonum.org/v1/gonum/mathext"
)

// TQuantile is the p-quantile of Student's t with df degrees of freedom. It is NaN for df <= 0 or
// p outside (0, 1).
func TQuantile(p, df float64) float64 {
	if !(df > 0) || !(p > 0) || !(p < 1) {
		return math.NaN()
	}
	// P(|T| > t) = I_x(df/2, 1/2) with x = df/(df+t²). distuv would link gonum's matrices for this.
	x := mathext.InvRegIncBeta(df/2, 0.5, 2*min(p, 1-p))
	return math.Copysign(math.Sqrt(df*(1-x)/x), p-0.5)
}

// NormalQuantile is the p-quantile of the standard normal distribution.
func NormalQuantile(p float64) float64 { return math.Sqrt2 * math.Erfinv(2*p-1) }
