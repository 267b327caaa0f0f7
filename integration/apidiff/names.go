package main

import (
	"go/types"
	"path"
	"regexp"
	"strings"
)

// decoration matches what apidiff writes around the name of a receiver, as in "(*Receiver[T]).AckAll".
var decoration = regexp.MustCompile(`\[[^]]*\]|[(*)]`)

// parseMessage converts a message of apidiff about a package. It has one of these forms:
//
//	Options.Weight: removed
//	(*Store).Close: changed from func() to func() error
//	example.com/other.(*Inner).Close: changed from func() to func() error
//	example.com/other.(*Inner).Close, method set of *Outer: removed
func parseMessage(pkg *types.Package, message string) change {
	subject, what, _ := strings.Cut(message, ": ")
	subject = decoration.ReplaceAllString(subject, "")
	subject, outer, isPromoted := strings.Cut(subject, ", method set of ")

	name := pkg.Name() + "." + subject
	switch {
	case isPromoted:
		name = pkg.Name() + "." + outer + path.Ext(subject)
	case strings.Contains(subject, "/"):
		name = path.Base(subject)
	}

	return change{Name: name, Declared: declarationOf(pkg, name), What: what}
}

// declarationOf follows a name such as "consumer.Options.Weight" to the embedded type that declares it. It returns
// other names unchanged.
func declarationOf(pkg *types.Package, name string) string {
	parts := strings.Split(name, ".")
	if len(parts) != 3 || parts[0] != pkg.Name() {
		return name
	}

	outer := pkg.Scope().Lookup(parts[1])
	if outer == nil {
		return name
	}

	// All steps of the route but the last are embedded fields.
	member, route, _ := types.LookupFieldOrMethod(outer.Type(), true, pkg, parts[2])
	if member == nil {
		return name
	}

	declaring := outer.Type()
	for _, step := range route[:len(route)-1] {
		declaring = declaring.Underlying().(*types.Struct).Field(step).Type()
		if pointer, isPointer := declaring.(*types.Pointer); isPointer {
			declaring = pointer.Elem()
		}
	}

	named, isNamed := types.Unalias(declaring).(*types.Named)
	if !isNamed || named.Obj().Pkg() == nil {
		return name
	}

	return named.Obj().Pkg().Name() + "." + named.Obj().Name() + "." + member.Name()
}

// exportedObjects returns the exported declarations of a package, with their own fields and methods, by name.
func exportedObjects(pkg *types.Package) map[string]types.Object {
	objects := make(map[string]types.Object)
	for _, name := range pkg.Scope().Names() {
		object := pkg.Scope().Lookup(name)
		if !object.Exported() {
			continue
		}

		objects[pkg.Name()+"."+name] = object
		for _, member := range membersOf(object) {
			if member.Exported() {
				objects[pkg.Name()+"."+name+"."+member.Name()] = member
			}
		}
	}

	return objects
}

// membersOf returns the fields and methods of a type's declaration, and nothing for other objects.
func membersOf(object types.Object) (members []types.Object) {
	named, isNamed := object.Type().(*types.Named)
	if !isNamed || named.Obj() != object {
		return nil
	}

	for method := range named.Methods() {
		members = append(members, method)
	}

	switch underlying := named.Underlying().(type) {
	case *types.Struct:
		for field := range underlying.Fields() {
			members = append(members, field)
		}
	case *types.Interface:
		for method := range underlying.Methods() {
			members = append(members, method)
		}
	}

	return members
}
