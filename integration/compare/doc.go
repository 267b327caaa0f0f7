// Package compare benchmarks Tenure against alternatives to its components. It is a separate module so that Tenure does
// not depend on those alternatives.
package compare
