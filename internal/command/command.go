// Package command passes settings from the tenure command to the member that it runs. They are in the context of Run,
// which keeps them out of the public API.
package command

import "context"

// Settings are the settings of a member that only the tenure command has. Other programs have the zero value.
type Settings struct {
	// Name is published in the member's records, see groups.Member.Command.
	Name string

	// OmitsOwnerLevel reports whether the next link to Event Hubs is opened without an owner level. Such a link never
	// disconnects another reader. Nil means that all links have one.
	OmitsOwnerLevel func() bool
}

type key struct{}

// With returns a context that carries the settings.
func With(ctx context.Context, s Settings) context.Context { return context.WithValue(ctx, key{}, s) }

// Of returns the settings that a context carries.
func Of(ctx context.Context) Settings {
	s, _ := ctx.Value(key{}).(Settings)
	return s
}
