//go:build integration

package surface_test

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// tightenedLimits describes the keywords of a schema that may reject a value which was valid before.
func tightenedLimits(was, is item) (changes []string) {
	for _, name := range slices.Sorted(maps.Keys(is.limits)) {
		before, existed := was.limits[name]
		after := is.limits[name]
		keyword := name[strings.LastIndex(name, ".")+1:]

		switch {
		case !existed:
			changes = append(changes, fmt.Sprintf("%s is now limited to %v", name, after))
		case !acceptsAsMuch(keyword, before, after):
			changes = append(changes, fmt.Sprintf("%s changed from %v to %v", name, before, after))
		}
	}

	return changes
}

// acceptsAsMuch reports whether a keyword still accepts all that it did. For a keyword such as "pattern", that is known
// only if it is unchanged.
func acceptsAsMuch(keyword string, before, after any) bool {
	oldBound, _ := before.(float64)
	newBound, _ := after.(float64)

	switch {
	case keyword == "type", keyword == "enum":
		return isSubset(asList(before), asList(after))
	case keyword == "required":
		return isSubset(asList(after), asList(before))
	case strings.HasPrefix(keyword, "min"):
		return newBound <= oldBound
	case strings.HasPrefix(keyword, "max"):
		return newBound >= oldBound
	default:
		return reflect.DeepEqual(before, after)
	}
}

func asList(value any) []any {
	if list, isList := value.([]any); isList {
		return list
	}

	return []any{value}
}

func isSubset(part, whole []any) bool {
	return !slices.ContainsFunc(part, func(value any) bool { return !slices.Contains(whole, value) })
}
