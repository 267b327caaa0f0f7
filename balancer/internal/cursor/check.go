package cursor

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
)

// Check describes each part of type C that does not survive a round trip through encoding/json.
//
// job.New rejects job.Steps for such a type. So a package that defines its own steps can return that handler, instead
// of one that would lose fields.
func Check[C any]() []string {
	c := checker{seen: make(map[use]bool)}
	c.value("cursor", use{reflect.TypeFor[C](), true})
	return c.problems
}

// use is a type together with its addressability. Methods with pointer receivers encode only addressable values.
type use struct {
	reflect.Type

	addressable bool
}

type checker struct {
	seen     map[use]bool
	problems []string
}

func (c *checker) addf(format string, args ...any) {
	c.problems = append(c.problems, fmt.Sprintf(format, args...))
}

func (c *checker) value(path string, t use) {
	if c.seen[t] {
		return
	}

	c.seen[t] = true
	switch kind := t.Kind(); {
	case kind == reflect.Pointer:
		c.value(path, use{t.Elem(), true})
	case kind == reflect.Interface:
		c.addf("%s is an interface, whose dynamic type is lost", path)
	case encodesItself(t):
		c.methods(path, t.Type)
	case kind == reflect.Struct:
		c.fields(path, t, make(map[string]string), make(map[reflect.Type]bool))
	case kind == reflect.Slice, kind == reflect.Array:
		c.value(path+"[]", use{t.Elem(), t.addressable || kind == reflect.Slice})
	case kind == reflect.Map:
		if !isKey(t.Key()) {
			c.addf("%s has keys of type %v, which cannot be encoded", path, t.Key())
		}

		c.value(path+"[]", use{t.Elem(), false})
	case kind == reflect.Chan, kind == reflect.Func, kind == reflect.Complex64, kind == reflect.Complex128,
		kind == reflect.UnsafePointer:
		c.addf("%s is a %v, which cannot be encoded", path, t.Type)
	}
}

// methods checks a type that encodes itself.
func (c *checker) methods(path string, t reflect.Type) {
	if p := reflect.PointerTo(t); !implements[json.Unmarshaler](p) && !implements[encoding.TextUnmarshaler](p) {
		c.addf("%s has a method that encodes it, but none that decodes it", path)
	}

	if t.Kind() != reflect.Struct || t.NumField() == 1 {
		return
	}

	for field := range t.Fields() {
		if field.Anonymous && encodesItself(use{field.Type, true}) {
			c.addf("%s embeds %v, whose method encodes only that field", path, field.Type)
		}
	}
}

// fields checks the fields of one JSON object, including those of embedded structs. names maps JSON names to paths.
func (c *checker) fields(path string, t use, names map[string]string, embedded map[reflect.Type]bool) {
	embedded[t.Type] = true
	for field := range t.Fields() {
		at := path + "." + field.Name
		tag := field.Tag.Get("json")
		name, _, _ := strings.Cut(tag, ",")
		inner := use{field.Type, t.addressable}
		if field.Type.Kind() == reflect.Pointer {
			inner = use{field.Type.Elem(), true}
		}

		inline := field.Anonymous && name == "" && inner.Kind() == reflect.Struct
		name = cmp.Or(name, field.Name)
		switch {
		case field.Name == "_":
		case tag == "-":
			c.addf(`%s has the tag json:"-"`, at)
		case !field.IsExported() && (!inline || field.Type.Kind() == reflect.Pointer):
			c.addf("%s is not exported", at)
		case inline && embedded[inner.Type]:
			c.addf("%s is embedded twice", at)
		case inline:
			c.fields(at, inner, names, embedded)
		case names[name] != "":
			c.addf("%s and %s have the same name in JSON", names[name], at)
		default:
			names[name] = at
			c.value(at, use{field.Type, t.addressable})
		}
	}
}

func encodesItself(u use) bool {
	t := u.Type
	if u.addressable && t.Kind() != reflect.Pointer {
		t = reflect.PointerTo(t)
	}

	return implements[json.Marshaler](t) || implements[encoding.TextMarshaler](t)
}

func isKey(t reflect.Type) bool {
	zero := reflect.Zero(t)
	return t.Kind() == reflect.String || zero.CanInt() || zero.CanUint() ||
		implements[encoding.TextMarshaler](t) && implements[encoding.TextUnmarshaler](reflect.PointerTo(t))
}

func implements[I any](t reflect.Type) bool { return t.Implements(reflect.TypeFor[I]()) }
