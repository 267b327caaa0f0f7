// Package ports tests what SECURITY.md promises about the HTTP port of each kind of program.
package ports
