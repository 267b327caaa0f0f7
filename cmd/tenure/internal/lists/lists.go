// Package lists provides slice helpers that the standard library lacks.
package lists

import "slices"

// Map returns the results of calling a function on each value.
func Map[T, U any](all []T, to func(T) U) []U {
	mapped := make([]U, len(all))
	for i, value := range all {
		mapped[i] = to(value)
	}

	return mapped
}

// Filter returns the values for which a condition holds.
func Filter[T any](all []T, holds func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(value T) bool { return !holds(value) })
}

// KeyBy returns a map of the values, indexed by key.
func KeyBy[K comparable, T any](all []T, key func(T) K) map[K]T {
	keyed := make(map[K]T, len(all))
	for _, value := range all {
		keyed[key(value)] = value
	}

	return keyed
}

// Without returns the values that are not among others. Both may be long.
func Without[T comparable](all, others []T) []T {
	isLeft := make(map[T]bool, len(all))
	for _, value := range all {
		isLeft[value] = true
	}

	for _, other := range others {
		delete(isLeft, other)
	}

	return Filter(all, func(value T) bool { return isLeft[value] })
}
