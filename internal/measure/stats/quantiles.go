package stats

import (
	"math"

	"gonum.org/v1/gonum/stat/distuv"
)

// TQuantile is the p-quantile of Student's t with df degrees of freedom. It is NaN for df <= 0 or
// p outside (0, 1).
func TQuantile(p, df float64) float64 {
	if !(df > 0) || !(p > 0) || !(p < 1) {
		return math.NaN()
	}
	return distuv.StudentsT{Sigma: 1, Nu: df}.Quantile(p)
}

// NormalQuantile is the p-quantile of the standard normal distribution.
func NormalQuantile(p float64) float64 { return math.Sqrt2 * math.Erfinv(2*p-1) }
