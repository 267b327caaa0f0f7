// Package timelimit limits the wait for calls that their caller's context cannot limit: those that ignore it ([Calls]),
// and those that must outlive it ([ForCleanup]).
package timelimit
