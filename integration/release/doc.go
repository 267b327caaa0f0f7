// Package release installs and runs the files that "make snapshot" builds, as a user would.
package release
