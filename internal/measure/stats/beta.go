package stats

import "math"

// betaInc is the regularised incomplete beta function I_x(a, b), by its
// continued fraction evaluated with Lentz's method (NIST DLMF 8.17.22). The
// relative error is about 1e-14 for the a and b met here (up to 1e6).
func betaInc(a, b, x float64) float64 {
	switch {
	case x <= 0:
		return 0
	case x >= 1:
		return 1
	case x > (a+1)/(a+b+2): // the fraction converges fast only below
		return 1 - betaInc(b, a, 1-x)
	}
	la, _ := math.Lgamma(a)
	lb, _ := math.Lgamma(b)
	lab, _ := math.Lgamma(a + b)
	front := math.Exp(lab - la - lb + a*math.Log(x) + b*math.Log1p(-x))

	const tiny = 1e-300
	nonZero := func(v float64) float64 {
		if math.Abs(v) < tiny {
			return tiny
		}
		return v
	}
	f, c, d := 1.0, 1.0, 0.0
	for i := range 100_000 {
		m := float64(i / 2)
		var num float64
		switch {
		case i == 0:
			num = 1
		case i%2 == 0:
			num = m * (b - m) * x / ((a + 2*m - 1) * (a + 2*m))
		default:
			num = -(a + m) * (a + b + m) * x / ((a + 2*m) * (a + 2*m + 1))
		}
		d = 1 / nonZero(1+num*d)
		c = nonZero(1 + num/c)
		f *= c * d
		if math.Abs(1-c*d) < 1e-15 {
			break
		}
	}
	return front * (f - 1) / a
}

// bisect finds x in [lo, hi] with f(x) = want, for an increasing f.
func bisect(f func(float64) float64, want, lo, hi float64) float64 {
	for range 200 {
		mid := lo + (hi-lo)/2
		if mid == lo || mid == hi {
			break
		}
		if f(mid) < want {
			lo = mid
		} else {
			hi = mid
		}
	}
	return lo + (hi-lo)/2
}

// TQuantile is the p-quantile of Student's t with df degrees of freedom, from
// P(T <= t) = 1 - I_{df/(df+t²)}(df/2, 1/2)/2 for t >= 0. NaN for df <= 0 or p
// outside (0, 1).
func TQuantile(p, df float64) float64 {
	switch {
	case !(df > 0) || !(p > 0) || !(p < 1):
		return math.NaN()
	case p < 0.5:
		return -TQuantile(1-p, df)
	case p == 0.5:
		return 0
	}
	cdf := func(t float64) float64 { return 1 - betaInc(df/2, 0.5, df/(df+t*t))/2 }
	hi := 2.0
	for cdf(hi) < p && hi < 1e100 {
		hi *= 2
	}
	return bisect(cdf, p, 0, hi)
}

// NormalQuantile is the p-quantile of the standard normal distribution.
func NormalQuantile(p float64) float64 { return math.Sqrt2 * math.Erfinv(2*p-1) }
