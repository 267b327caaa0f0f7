// Package logs tests what the logs of members, consumers and jobs have in common.
package logs
