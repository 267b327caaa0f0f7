//go:build !linux

package identity

import "errors"

// acquire returns [errors.ErrUnsupported].
func acquire() (*Lock, error) { return nil, errors.ErrUnsupported }

// IsDead returns false, because this process cannot tell.
func IsDead(string) bool { return false }

// ForgetLock does nothing.
func ForgetLock(string) {}
