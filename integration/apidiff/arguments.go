package main

import (
	"fmt"
	"go/types"
	"maps"
	"slices"
	"strings"
)

// changedTypeArguments finds what apidiff misses because it compares a type of another package only by its name. If
// eventhubs.Event became an alias of consumer.Event[[]byte], apidiff would still see the same consumer.Event.
func changedTypeArguments(before, after *types.Package) (changes []change) {
	oldObjects := exportedObjects(before)
	newObjects := exportedObjects(after)

	for _, name := range slices.Sorted(maps.Keys(oldObjects)) {
		if newObjects[name] == nil {
			continue
		}

		was := strings.Join(instancesOf(oldObjects[name]), ", ")
		is := strings.Join(instancesOf(newObjects[name]), ", ")
		if was != is {
			changes = append(changes, change{Name: name, Declared: name, What: "changed from " + was + " to " + is})
		}
	}

	return changes
}

// instancesOf describes the instances of generic types that occur in an object's type.
func instancesOf(object types.Object) []string {
	if named, isNamed := object.Type().(*types.Named); isNamed && named.Obj() == object {
		return instancesIn(named.Underlying())
	}

	return instancesIn(object.Type())
}

// instancesIn skips structs and interfaces, because their fields and methods are objects of their own.
func instancesIn(of types.Type) (instances []string) {
	switch of := types.Unalias(of).(type) {
	case *types.Named:
		if of.TypeArgs().Len() > 0 {
			return []string{describe(of)}
		}
	case *types.Map:
		return slices.Concat(instancesIn(of.Key()), instancesIn(of.Elem()))
	case interface{ Elem() types.Type }:
		return instancesIn(of.Elem())
	case *types.Signature:
		return slices.Concat(instancesIn(of.Params()), instancesIn(of.Results()))
	case *types.Tuple:
		for variable := range of.Variables() {
			instances = append(instances, instancesIn(variable.Type())...)
		}
	}

	return instances
}

// describe writes a type without the names of aliases and type parameters, which may change.
func describe(of types.Type) string {
	switch of := types.Unalias(of).(type) {
	case *types.TypeParam:
		return fmt.Sprintf("T%d", of.Index())
	case *types.Pointer:
		return "*" + describe(of.Elem())
	case *types.Slice:
		return "[]" + describe(of.Elem())
	case *types.Named:
		if of.TypeArgs().Len() == 0 {
			break
		}

		var arguments []string
		for argument := range of.TypeArgs().Types() {
			arguments = append(arguments, describe(argument))
		}

		return of.Obj().Pkg().Name() + "." + of.Obj().Name() + "[" + strings.Join(arguments, ", ") + "]"
	}

	return types.TypeString(types.Unalias(of), (*types.Package).Name)
}
