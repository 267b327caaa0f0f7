package cursor

import (
	"cmp"
	"encoding"
	"encoding/json"
	jsonv2 "encoding/json/v2"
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
	c.value("cursor", use{typ: reflect.TypeFor[C](), addressable: true})
	return c.problems
}

// use is a type together with its addressability. Methods with pointer receivers encode only addressable values.
type use struct {
	typ         reflect.Type
	addressable bool
}

type checker struct {
	seen     map[use]bool
	problems []string
}

func (c *checker) addf(format string, args ...any) {
	c.problems = append(c.problems, fmt.Sprintf(format, args...))
}

// value checks the type at a path. Each type is checked once, which also ends the recursion of a recursive one.
func (c *checker) value(path string, u use) {
	if c.seen[u] {
		return
	}

	c.seen[u] = true
	switch kind := u.typ.Kind(); {
	case kind == reflect.Pointer:
		c.value(path, use{typ: u.typ.Elem(), addressable: true})
	case kind == reflect.Interface:
		c.addf("%s is an interface, whose dynamic type is lost", path)
	case encodesItself(u):
		c.methods(path, u.typ)
	case kind == reflect.Struct:
		if decodesItself(reflect.PointerTo(u.typ)) {
			c.inherited(path, u.typ)
		}

		c.fields(path, u, make(map[string]string), make(map[reflect.Type]bool))
	case kind == reflect.Slice, kind == reflect.Array:
		c.value(path+"[]", use{typ: u.typ.Elem(), addressable: u.addressable || kind == reflect.Slice})
	case kind == reflect.Map:
		if !isKey(u.typ.Key()) {
			c.addf("%s has keys of type %v, which cannot be encoded", path, u.typ.Key())
		}

		c.inherited(path+"'s key", u.typ.Key())
		c.value(path+"[]", use{typ: u.typ.Elem(), addressable: false})
	case kind == reflect.Chan, kind == reflect.Func, kind == reflect.Complex64, kind == reflect.Complex128,
		kind == reflect.UnsafePointer:
		c.addf("%s is a %v, which cannot be encoded", path, u.typ)
	}
}

// methods checks a type that encodes itself.
func (c *checker) methods(path string, t reflect.Type) {
	if !decodesItself(reflect.PointerTo(t)) {
		c.addf("%s has a method that encodes it, but none that decodes it", path)
	}

	c.inherited(path, t)
}

// inherited checks the methods of embedded fields. A struct that embeds time.Time inherits its MarshalJSON, which drops
// the struct's other fields. Reflection cannot tell whether the struct has a method of its own instead.
func (c *checker) inherited(path string, t reflect.Type) {
	if t.Kind() != reflect.Struct || t.NumField() == 1 {
		return
	}

	for field := range t.Fields() {
		decodes := decodesItself(field.Type) || decodesItself(reflect.PointerTo(field.Type))
		if field.Anonymous && (decodes || encodesItself(use{typ: field.Type, addressable: true})) {
			c.addf("%s embeds %v, whose JSON methods would drop the other fields: give that field a name", path, field.Type)
		}
	}
}

// fields checks the fields of one JSON object, including those of embedded structs. names maps JSON names to paths.
func (c *checker) fields(path string, u use, names map[string]string, embedded map[reflect.Type]bool) {
	embedded[u.typ] = true
	for field := range u.typ.Fields() {
		at := path + "." + field.Name
		tag := field.Tag.Get("json")
		name, _, _ := strings.Cut(tag, ",")
		inner := use{typ: field.Type, addressable: u.addressable}
		if field.Type.Kind() == reflect.Pointer {
			inner = use{typ: field.Type.Elem(), addressable: true}
		}

		inline := field.Anonymous && name == "" && inner.typ.Kind() == reflect.Struct
		name = cmp.Or(name, field.Name)

		// The fields of an unexported embedded struct are decoded, unless it is a pointer, which could not be set.
		isSettable := field.IsExported() || (inline && field.Type.Kind() != reflect.Pointer)

		switch {
		case field.Name == "_":
		case tag == "-":
			c.addf(`%s has the tag json:"-"`, at)
		case !isSettable:
			c.addf("%s is not exported", at)
		case inline && embedded[inner.typ]:
			c.addf("%s is embedded twice", at)
		case inline:
			c.fields(at, inner, names, embedded)
		case names[name] != "":
			c.addf("%s and %s have the same name in JSON", names[name], at)
		default:
			names[name] = at
			c.value(at, use{typ: field.Type, addressable: u.addressable})
		}
	}
}

func encodesItself(u use) bool {
	t := u.typ
	if u.addressable && t.Kind() != reflect.Pointer {
		t = reflect.PointerTo(t)
	}

	return implements[jsonv2.MarshalerTo](t) || implements[json.Marshaler](t) ||
		implements[encoding.TextAppender](t) || implements[encoding.TextMarshaler](t)
}

func decodesItself(t reflect.Type) bool {
	return implements[jsonv2.UnmarshalerFrom](t) || implements[json.Unmarshaler](t) ||
		implements[encoding.TextUnmarshaler](t)
}

// isKey reports whether encoding/json can encode and decode the keys of a map.
func isKey(t reflect.Type) bool {
	zero := reflect.Zero(t)
	isInteger := zero.CanInt() || zero.CanUint()
	encodesText := implements[encoding.TextMarshaler](t) || implements[encoding.TextAppender](t)
	isText := encodesText && implements[encoding.TextUnmarshaler](reflect.PointerTo(t))

	return t.Kind() == reflect.String || isInteger || isText
}

func implements[I any](t reflect.Type) bool { return t.Implements(reflect.TypeFor[I]()) }
